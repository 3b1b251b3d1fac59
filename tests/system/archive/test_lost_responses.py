"""The response to a large upload is lost. SeaweedFS then refuses the repeated upload after its headers, and closes the connection."""

import re
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress

import pytest
from harness.basics import first_node

STORE = "127.0.0.1", 8333
LARGE_UPLOAD = re.compile(rb"^PUT (\S+) .*?\r\ncontent-length: \d{7}", re.S)


class Relay(socketserver.BaseRequestHandler):
    """Passes bytes on unchanged, except for the response to the first large upload."""

    def handle(self):
        self.loses_response = False
        with socket.create_connection(STORE) as store:
            # Large buffers would take the whole upload, so that the client's writes never fail.
            self.request.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
            store.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
            responses = threading.Thread(target=self.pass_responses, args=[store])
            responses.start()
            with suppress(OSError):
                while data := self.request.recv(1 << 16):
                    if upload := LARGE_UPLOAD.match(data):
                        self.server.uploads.append(upload[1])
                        self.loses_response = len(self.server.uploads) == 1
                    store.sendall(data)
                store.shutdown(socket.SHUT_WR)
            responses.join()

    def pass_responses(self, store):
        with suppress(OSError):
            while (data := store.recv(1 << 16)) and not self.loses_response:
                self.request.sendall(data)
            self.request.shutdown(socket.SHUT_RDWR)


@contextmanager
def relay():
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as server:
        server.daemon_threads, server.uploads = True, []
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.mark.full
@pytest.mark.parametrize("store", ["s3"], indirect=True)
def test_archiving_goes_on_after_a_lost_response(cluster, archive):
    with relay() as lossy:
        cluster.program.environment["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{lossy.server_address[1]}"
        node, db = first_node(cluster, "--archive", archive.store.location, "--archive-interval", "100ms")
        archive.wait_for_rows([])
        db.execute("CREATE TABLE large AS SELECT randomblob(5000000)")
        db.execute("INSERT INTO t VALUES(1, 'later')")
        archive.wait_for_rows([[1, "later"]])
        assert lossy.uploads.count(lossy.uploads[0]) == 2, "the upload is repeated once"
        cluster.wait_until_healthy(node)
