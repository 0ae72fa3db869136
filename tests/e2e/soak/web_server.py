"""An HTTP server that records each POST as an effect. It fails all requests while the file `failing` exists."""

import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from e2e.soak.ledger import record


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body, is_failing = self.rfile.read(int(self.headers["content-length"])), os.path.exists("failing")
        if not is_failing:
            record("effect", "http", body.decode().strip('"'))
        self.send_response_only(500 if is_failing else 204)
        self.send_header("content-length", "0")
        self.end_headers()


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
