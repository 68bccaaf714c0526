"""Answers every request with the version of Python."""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Page(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"Python {sys.version_info.major}.{sys.version_info.minor}\n".encode())


ThreadingHTTPServer(("", int(os.environ["PORT"])), Page).serve_forever()
