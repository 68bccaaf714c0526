"""The outside clients of the outages demo. Each runs until its file in `running/` is deleted.

visitors.py citizens SERVICE HOST PATH…   requests the paths in turn, from several addresses
visitors.py clerks SERVICE HOST           logs in with a new browser each time
visitors.py scanner NAME HOST             behaves like a vulnerability scanner

The outcome of each request is a line of `requests/SERVICE`. No request is repeated.
"""

import contextlib
import http.client
import http.cookiejar
import itertools
import json
import socket
import ssl
import sys
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

ROUTER = Path("router").read_text().strip()
TIMEOUT_S = int(Path("patience").read_text())
CITIZENS = [f"10.77.0.{number}" for number in range(201, 209)]
SCANNER = "10.77.0.209"
TLS = ssl.create_default_context(cafile="trusted.pem")


def browser(source):
    """Returns an opener that keeps cookies, follows redirects, and resolves every name to the router."""

    class Connection(http.client.HTTPConnection):
        def connect(self):
            plain = socket.create_connection((ROUTER, 443), TIMEOUT_S, (source, 0))
            self.sock = TLS.wrap_socket(plain, server_hostname=self.host)

    class Handler(urllib.request.HTTPSHandler):
        def https_open(self, request):
            return self.do_open(Connection, request)

    cookies = urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar())
    return urllib.request.build_opener(urllib.request.ProxyHandler({}), Handler(context=TLS), cookies)


def open_page(source, host, path):
    form = b"name=Ana" if path.endswith("/apply") else None
    return browser(source).open(f"https://{host}{path}", form).read()


def log_in(source, host):
    opener = browser(source)
    login_page = opener.open(f"https://{host}/").url
    form = {"user": "maria", "password": Path("slapd/password.txt").read_text().strip()}
    return opener.open(login_page, urllib.parse.urlencode(form).encode()).read()


def record(service, request, *arguments):
    started = time.time()
    try:
        page = request(*arguments)
        error = None if b"WELCOME" in page else f"another page: {page[:200]}"
    except urllib.error.HTTPError as refusal:
        error = f"{refusal.code}: {refusal.read(200)}"
    except (OSError, http.client.HTTPException) as failure:
        error = repr(failure)

    with open(f"requests/{service}", "a") as log:
        log.write(json.dumps({"started": started, "ended": time.time(), "error": error}) + "\n")


def repeat(name, interval_s, actions):
    """Starts an action at each interval, also while earlier ones hang: visitors do not wait for each other."""
    for action, *arguments in actions:
        if not Path("running", name).exists():
            return
        threading.Thread(target=action, args=arguments).start()
        time.sleep(interval_s)


def citizens(service, host, *paths):
    visits = zip(itertools.cycle(CITIZENS), itertools.cycle(paths))
    repeat(service, 1, ((record, service, open_page, source, host, path) for source, path in visits))


def clerks(service, host):
    repeat(service, 4, ((record, service, log_in, source, host) for source in itertools.cycle(CITIZENS)))


def scan(host, method, path):
    with contextlib.suppress(OSError, http.client.HTTPException):
        browser(SCANNER).open(urllib.request.Request(f"https://{host}{path}", method=method)).read()


def send_bytes(port, payload):
    with contextlib.suppress(OSError), socket.create_connection((ROUTER, port), 5, (SCANNER, 0)) as connection:
        connection.sendall(payload)
        connection.recv(100)


def scanner(name, host):
    def actions():
        methods = itertools.cycle(["TRACE", "PROPFIND", "DEBUG", "OPTIONS", "DELETE"])
        hellos = itertools.cycle([b"\x16\x03\x01\x00\x05hello", b"\x16\x03\x00\xff\xff", b"GET / HTTP/1.0\r\n\r\n"])
        for number in itertools.count():
            yield scan, host, "GET", f"/backup-{number}/wp-login.php"
            yield scan, host, "GET", "/index.php/report"
            yield scan, host, next(methods), "/deny.txt"
            yield scan, host, "GET", f"/index.php/admin-{number}"
            yield scan, host, "GET", "/index.php/report"
            yield send_bytes, 443, next(hellos)

    repeat(name, 0.15, actions())


if __name__ == "__main__":
    {"citizens": citizens, "clerks": clerks, "scanner": scanner}[sys.argv[1]](*sys.argv[2:])
