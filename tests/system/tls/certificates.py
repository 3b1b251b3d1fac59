"""What the tests of TLS share: certificates, nodes that use them, and clients."""

import socket
import ssl
import subprocess
import sys

from harness import Failure, free_address
from harness.tools import wire_client
from harness.waiting import TIMEOUT

CA = ["basicConstraints=critical,CA:TRUE", "keyUsage=keyCertSign"]
NAME = "subjectAltName=DNS:db.example"
BOTH = "extendedKeyUsage=serverAuth,clientAuth"


def curve(bits):
    return ("ec", "-pkeyopt", f"ec_paramgen_curve:P-{bits}")


def expect(text, *parts):
    for part in parts:
        if part not in text:
            raise Failure(f"{part!r} expected, found {text!r}")


class Tls:
    """Makes certificates in the cluster's folder, and tries them with each kind of client."""

    def __init__(self, cluster, launcher):
        self._cluster, self._launcher, self.folder = cluster, launcher, cluster.folder

    def run(self, *command, ok=True, **environment):
        """All that a command prints. It must succeed if `ok`, and fail if that is False."""
        done = subprocess.run([str(word) for word in command], cwd=self.folder, env={**self._cluster.program.environment, **environment}, text=True,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=TIMEOUT)
        if ok is not None and ok != (done.returncode == 0):
            raise Failure(f"{' '.join(map(str, command))} exited with {done.returncode}: {done.stdout.strip()}")
        return done.stdout

    def tool(self, *arguments, ok=True):
        return self.run(*self._cluster.program.command, *arguments, ok=ok)

    def sql(self, node, files, text, database="app", ok=True):
        return self.tool("sql", "--servers", node.address, "--timeout", "40", "--format", "csv", *files, database, text, ok=ok)

    def openssl(self, name, by=None, extensions=(NAME, BOTH), key=None, digest="-sha256"):
        """Writes NAME.crt and NAME.key, signed by itself or `by`."""
        signer = ["-CA", f"{by}.crt", "-CAkey", f"{by}.key"] if by else []
        self.run("openssl", "req", "-x509", "-config", "/dev/null", "-nodes", "-newkey", *(key or curve(256)), digest, "-days", "90",
                 "-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.crt", *signer,
                 *[word for extension in extensions for word in ("-addext", extension)])

    def join(self, target, *sources):
        (self.folder / target).write_bytes(b"".join((self.folder / source).read_bytes() for source in sources))

    def node(self, name, *options, join=None, host=None):
        return self._cluster.serve(name, free_address(), *(["--join", join.address] if join else ["--new-cluster"]), *options, host=host)

    def refused_start(self, *options):
        return self.tool("--data", "refused", "--address", free_address(), "--new-cluster", *options, ok=False)

    def connect(self, node, name, authority, version=None):
        """A connection of `tools/wire_client.py` through OpenSSL."""
        context = ssl.create_default_context(cafile=self.folder / f"{authority}.crt")
        context.check_hostname = False
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.maximum_version = version or context.maximum_version
        context.load_cert_chain(self.folder / f"{name}.crt", self.folder / f"{name}.key")
        connection = wire_client.Conn(node.address, version=None, timeout=TIMEOUT)
        connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sock = self._cluster.enter_context(context.wrap_socket(connection.sock))
        connection.send((1).to_bytes(8, "little"))
        return connection

    def admits(self, node, name, authority, version=None):
        try:
            return self.connect(node, name, authority, version).call("leader")["response"] == "server"
        except socket.timeout:
            raise
        except (OSError, EOFError):
            return False

    def python(self, node, name, database, text, ok=True):
        """Runs SQL in Python's SQLite, on the pages of the cluster."""
        url = f"dqlite://{node.address}/{database}?cert={self.folder / name}.crt&key={self.folder / name}.key"
        code = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.argv[2])"
        return self.run(self._launcher, sys.executable, "-c", code, url, text, ok=ok)


def files(name, authority=None):
    return ["--cert", f"{name}.crt", "--key", f"{name}.key", *(["--ca", f"{authority}.crt"] if authority else [])]
