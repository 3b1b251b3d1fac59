"""Reads the files of examples/containers as their engines would, and the commands of docs/operating/containers.md."""

import json
import re
import shlex

import yaml
from containers.engine import Spec
from harness import ROOT

EXAMPLES = ROOT / "examples/containers"
PAGE = ROOT / "docs/operating/containers.md"
NAMESPACE = "shop"


def image(name, arguments, environment, mounts, search=""):
    """A container of either of the Dockerfile's images, which have the same settings."""
    stages = (EXAMPLES / "Dockerfile").read_text().split("\nFROM ")[-2:]
    minimal, lines = (re.findall(r"^(?!RUN|COPY)([A-Z]+) (.*)$", stage, re.MULTILINE) for stage in stages)
    assert minimal == lines, (minimal, lines)
    variables = dict(word.split("=", 1) for kind, rest in lines if kind == "ENV" for word in shlex.split(rest))
    last = dict(lines)
    command = json.loads(last["ENTRYPOINT"]) + (arguments or json.loads(last.get("CMD", "[]")))
    return Spec(name, command, {**variables, **environment}, last["USER"], mounts, search)


def documented(start):
    """The words of each command before the runbook that begins like this."""
    lines = PAGE.read_text().split("\n## Runbook")[0].splitlines()
    found = [shlex.split(line[len(start) :]) for line in lines if line.startswith(start)]
    assert found, start
    return found


def script(heading):
    """The first block of commands under this heading of the manual."""
    return PAGE.read_text().split(f"# {heading}\n")[1].split("```sh\n")[1].split("```")[0]


def services():
    return yaml.safe_load((EXAMPLES / "compose.yaml").read_text())["services"]


def service(engine, name):
    definition, mounts = services()[name], {}
    for volume in definition["volumes"]:
        source, path, *options = volume.split(":")
        mounts[path] = engine.volume(source), options == ["ro"]
    return image(name, definition.get("command"), definition.get("environment", {}), mounts)


def resource(kind):
    return next(found for found in yaml.safe_load_all((EXAMPLES / "statefulset.yaml").read_text()) if found["kind"] == kind)


def pod_container():
    (container,) = resource("StatefulSet")["spec"]["template"]["spec"]["containers"]
    return container


def pod(engine, ordinal, changed=()):
    """Its claims are the volumes CLAIM-POD, and a Secret is the volume secret-NAME. `changed` has other values for variables."""
    stateful, headless, container = resource("StatefulSet"), resource("Service"), pod_container()
    spec, name = stateful["spec"], f"{stateful['metadata']['name']}-{ordinal}"
    # What gives a pod a name before it is ready, and starts all pods at once.
    assert headless["metadata"]["name"] == spec["serviceName"] and headless["spec"]["clusterIP"] == "None"
    assert headless["spec"]["selector"] == spec["selector"]["matchLabels"] == spec["template"]["metadata"]["labels"]
    assert headless["spec"]["publishNotReadyAddresses"] and spec["podManagementPolicy"] == "Parallel"
    assert "command" not in container
    fields = {"metadata.name": name, "metadata.namespace": NAMESPACE}
    environment = {f"{spec['serviceName'].upper()}_PORT": "tcp://10.96.0.1:9001"}

    def expand(text):
        return re.sub(r"\$\((\w+)\)", lambda found: environment.get(found[1], found[0]), text)

    variables = {variable["name"]: variable for variable in container["env"]}
    variables.update({name: {"name": name, "value": value} for name, value in changed})
    for variable in variables.values():
        environment[variable["name"]] = expand(variable["value"]) if "value" in variable else fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
    volumes = {claim["metadata"]["name"]: f"{claim['metadata']['name']}-{name}" for claim in spec["volumeClaimTemplates"]}
    volumes.update({volume["name"]: f"secret-{volume['secret']['secretName']}" for volume in spec["template"]["spec"]["volumes"]})
    mounts = {mount["mountPath"]: (engine.volume(volumes[mount["name"]]), mount.get("readOnly", False)) for mount in container["volumeMounts"]}
    search = f"search {NAMESPACE}.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
    host = f"{name}.{spec['serviceName']}.{NAMESPACE}.svc.cluster.local"
    return image(host, [expand(word) for word in container.get("args", [])], environment, mounts, search)
