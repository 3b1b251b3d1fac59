"""Synapse and JupyterHub on loopback, with nothing that calls out. Each writes and reads names through its HTTP API."""

import http.client
import json
import secrets

from harness import Failure, free_address
from harness.waiting import TIMEOUT

PACKAGES = ["matrix-synapse==1.167.1", "jupyterhub==6.3.0"]


class Service:
    """A server whose database is a stub from its first start on, so it makes its tables in the cluster too."""

    name = health_path = stored_names = ""

    def __init__(self, cluster, spawn, *python):
        self.address, self.token = free_address(), None
        self.folder = cluster.folder / self.name
        self.folder.mkdir()
        self.database = self.folder / "app.db"
        self.database.write_text(cluster.url(self.name) + "\n")
        self.process = spawn(self.folder, *python, "-m", *self.configure())

    def is_up(self):
        self.process.require_running()
        try:
            self.call("GET", self.health_path)
        except (OSError, Failure):
            return False
        return True

    def call(self, method, path, body=None):
        """One request, which is never repeated. Any status but success is a failure."""
        connection = http.client.HTTPConnection(self.address, timeout=TIMEOUT)
        try:
            headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            text = answer.read()
        finally:
            connection.close()
        if answer.status >= 300:
            raise Failure(f"{self.name}: {method} {path}: {answer.status} {text[:300]}")
        return json.loads(text)


class Synapse(Service):
    """Names are messages in a room."""

    name, health_path = "synapse", "/_matrix/client/versions"
    stored_names = "SELECT json_extract(json, '$.content.body') FROM event_json WHERE json_extract(json, '$.type') = 'm.room.message'"
    API = "/_matrix/client/v3"

    def configure(self):
        host, _, port = self.address.partition(":")
        unlimited = {"per_second": 100000, "burst_count": 100000}
        settings = {
            "server_name": "localhost",
            "listeners": [{"port": int(port), "bind_addresses": [host], "type": "http", "resources": [{"names": ["client"]}]}],
            "database": {"name": "sqlite3", "args": {"database": str(self.database)}},
            "signing_key": f"ed25519 a_test {secrets.token_hex(22)[:43]}",
            "macaroon_secret_key": secrets.token_hex(),
            "report_stats": False,
            "federation_domain_whitelist": [],
            "send_federation": False,
            "trusted_key_servers": [],
            "enable_media_repo": False,
            "enable_registration": True,
            "enable_registration_without_verification": True,
            "bcrypt_rounds": 4,
            "rc_message": unlimited,
            # Reads reach the database.
            "event_cache_size": 1,
        }
        (self.folder / "homeserver.yaml").write_text(json.dumps(settings))
        return "synapse.app.homeserver", "--config-path", "homeserver.yaml"

    def prepare(self):
        user = {"username": "user", "password": secrets.token_hex(), "auth": {"type": "m.login.dummy"}}
        self.token = self.call("POST", f"{self.API}/register", user)["access_token"]
        self.room = f"{self.API}/rooms/{self.call('POST', f'{self.API}/createRoom', {})['room_id']}"
        self.events = {}

    def write(self, name):
        self.events[name] = self.call("PUT", f"{self.room}/send/m.room.message/{name}", {"msgtype": "m.text", "body": name})["event_id"]

    def read(self, name):
        return self.call("GET", f"{self.room}/context/{self.events[name]}?limit=4")["event"]["content"]["body"]


class JupyterHub(Service):
    """Names are users."""

    name, health_path = "jupyterhub", "/hub/api/"
    stored_names = "SELECT name FROM users"

    # Requests go to the hub itself, so it needs no proxy.
    SETTINGS = """
from jupyterhub.proxy import Proxy

class NoProxy(Proxy):
    should_start = False
    async def add_route(self, *_): pass
    async def delete_route(self, *_): pass
    async def get_all_routes(self): return dict()

c.JupyterHub.proxy_class = NoProxy
c.JupyterHub.authenticator_class = "null"
c.JupyterHub.bind_url = c.JupyterHub.hub_bind_url = "http://{address}"
c.JupyterHub.db_url = "sqlite:///{database}"
c.JupyterHub.services = [dict(name="load", api_token="{token}")]
c.JupyterHub.load_roles = [dict(name="load", services=["load"], scopes=["admin:users"])]
"""

    def configure(self):
        self.token = secrets.token_hex()
        (self.folder / "settings.py").write_text(self.SETTINGS.format(address=self.address, database=self.database, token=self.token))
        return "jupyterhub", "--config", "settings.py"

    def prepare(self):
        pass

    def write(self, name):
        self.call("POST", f"/hub/api/users/{name}")

    def read(self, name):
        return self.call("GET", f"/hub/api/users/{name}")["name"]
