"""A reverse proxy without TLS that serves a console under a path, as nginx does with the lines in docs/console.md."""

import http.client
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PREFIX = "/torus"


class Handler(BaseHTTPRequestHandler):
    def forward(self) -> None:
        if not self.path.startswith(f"{PREFIX}/"):
            return self.send_error(404)
        daemon = http.client.HTTPConnection("127.0.0.1:4081")
        headers = {name: value for name, value in self.headers.items() if name.lower() not in ("host", "connection")}
        headers["X-Forwarded-For"] = self.client_address[0]
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        daemon.request(self.command, self.path.removeprefix(PREFIX), body, headers)
        answer = daemon.getresponse()
        self.send_response_only(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in ("transfer-encoding", "connection"):
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(answer.read())
        daemon.close()

    def log_message(self, format: str, *arguments: object) -> None:
        """The tests say what has failed."""

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = forward


@contextmanager
def proxy() -> Iterator[str]:
    """Yields the address of the console of node-1. Browsers do not count it as secure."""
    with ThreadingHTTPServer(("node-1", 8080), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://node-1:8080{PREFIX}/"
        finally:
            server.shutdown()
