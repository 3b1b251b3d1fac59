"""The places of an archive. Each can go down and come back."""

import fcntl
import json
import os
import subprocess
import urllib.error
import urllib.request

import pytest
from harness import ROOT, Missing, require, until

KEY, SECRET = "test-key", "test-secret"

in_each_store = pytest.mark.parametrize("store", ["directory", pytest.param("s3", marks=pytest.mark.soak)], indirect=True)


class DirectoryStore:
    """A directory behind a link, which an outage points at a file."""

    def __init__(self, folder):
        self._folder, self.location, self.variables = folder, str(folder / "store"), {}
        (folder / "objects").mkdir()
        (folder / "no-directory").touch()
        self.start()

    def _point_at(self, name):
        (self._folder / "link").symlink_to(name)
        (self._folder / "link").replace(self.location)

    def start(self):
        self._point_at("objects")

    def kill(self):
        self._point_at("no-directory")

    def objects(self):
        walk = os.walk(self._folder / "objects")
        return sorted(os.path.join(folder, name) for folder, _, names in walk for name in names if ".unfinished" not in folder)


def install_seaweedfs():
    """The program `weed`."""
    prefix = ROOT / "target/tools/seaweedfs"
    # One worker installs it, and the others wait.
    with open(__file__) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "bin/weed").exists():
            require("micromamba")
            create = ["micromamba", "create", "--quiet", "--yes", "--prefix", prefix]
            if subprocess.call([*create, "--override-channels", "--channel", "conda-forge", "seaweedfs"], stdout=subprocess.DEVNULL):
                raise Missing("micromamba cannot install seaweedfs")
    return prefix / "bin/weed"


class S3Store:
    """SeaweedFS on loopback. It creates a bucket at the first write of an administrator."""

    location = "s3://backups/of/tests"

    def __init__(self, weed, folder):
        self._weed, self._folder, self._process = weed, folder / "weed", None
        self.variables = {"AWS_ENDPOINT_URL": "http://127.0.0.1:8333", "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
        identity = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin", "Read", "Write", "List"]}
        self._folder.mkdir()
        (self._folder / "s3.json").write_text(json.dumps({"identities": [identity]}))

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()

    def start(self):
        options = ["-dir=.", "-ip=127.0.0.1", "-s3", "-s3.config=s3.json", "-master.volumeSizeLimitMB=64", "-volume.max=32"]
        options.append("-master.telemetry=false")
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen([self._weed, "server", *options], cwd=self._folder, env={}, stdout=log, stderr=log)
        try:
            until("the start of SeaweedFS", lambda: self._request(8333, "/status") is not None)
        except BaseException:
            self.kill()
            raise

    def kill(self):
        self._process.kill()
        self._process.wait()

    def put_empty(self, path):
        """Creates an empty object without the S3 gateway, and its bucket if that is missing."""
        if self._request(8888, f"/buckets/{path}", "PUT") is None:
            raise OSError(f"SeaweedFS did not create {path}")

    def objects(self, folder="/buckets/backups"):
        entries = json.loads(self._request(8888, f"{folder}/?limit=100000") or "{}").get("Entries") or []
        is_folder = 1 << 31
        below = [self.objects(it["FullPath"]) if it["Mode"] & is_folder else [it["FullPath"]] for it in entries]
        return sorted(name for names in below for name in names)

    @staticmethod
    def _request(port, path, method="GET"):
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers={"Accept": "application/json"}, method=method)
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=5) as response:
                return response.read()
        except (urllib.error.URLError, OSError):
            return None
