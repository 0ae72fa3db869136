"""An HTTP server that records each POST as an effect, and each GET that the policy denies as a finding.

It fails all requests while the file `failing` exists.
"""

import os
import re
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

    def do_GET(self) -> None:
        order = re.fullmatch(r"/orders/([ac]\d+)", self.path)
        if not order:
            record("finding", "denials", f"{self.path} has reached the server")
        body = order[1].encode() if order else b"secret"
        self.send_response_only(500 if os.path.exists("failing") else 200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
