"""For outbound.txt: a web site and a token endpoint at port 8099, a webhook with TLS at 8444, and a mail relay at 587 that prints what it receives."""

import base64, email, email.policy, functools, http.server, os, socketserver, ssl, sys, threading

tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("relay.pem", "relay.key")


class Site(http.server.SimpleHTTPRequestHandler):
    def do_POST(self):
        is_known = b"client_secret=top%26secret" in self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200 if is_known else 401)
        self.end_headers()
        self.wfile.write(b'{"access_token": "t0ken"}' if is_known else b'{"error": "invalid_client"}')


class Hook(http.server.BaseHTTPRequestHandler):
    def setup(self):
        self.request = tls.wrap_socket(self.request, server_side=True)
        super().setup()

    def do_POST(self):
        print("hook", self.headers["Host"], self.rfile.read(int(self.headers["Content-Length"])).decode(), flush=True)
        self.send_response(204)
        self.end_headers()


def store(source, recipients):
    mail = email.message_from_string(source, policy=email.policy.default)
    for address in recipients:
        with open(f"mail-to-{address}", "a") as mailbox:
            print(mail["Subject"], "|", *mail.get_content().split(), file=mailbox)


def relay(client, *_):
    reply = lambda text: client.sendall(text.encode() + b"\r\n")
    if os.path.exists("relay-down"):
        return reply("421 4.3.2 under repair")
    reply("220 relay")
    lines, channel, accepted = client.makefile(), "clear", []
    while line := lines.readline().strip():
        words = line.split()
        print(channel, base64.b64decode(words[2]) if words[0] == "AUTH" else line, flush=True)
        if words[0] == "EHLO":
            reply("250-relay\r\n250-STARTTLS\r\n250 AUTH PLAIN XOAUTH2")
        elif line == "STARTTLS" and os.path.exists("relay-tls-broken"):
            reply("454 4.7.0 TLS not available")
        elif line == "STARTTLS":
            reply("220 ready")
            client = tls.wrap_socket(client, server_side=True)
            lines, channel = client.makefile(), "tls"
        elif line == "DATA":
            reply("354 continue")
            source = ""
            for text in lines:
                if text == ".\n":
                    break
                print(text, end="")
                source += text
            store(source, accepted)
            print("delivered", *accepted, "end", flush=True)
            accepted = []
            reply("250 ok")
        elif "<nobody@" in line:
            reply("550 5.1.1 no such user")
        elif "<grey@" in line and not os.path.exists("grey-seen"):
            open("grey-seen", "w").close()
            reply("450 4.2.0 greylisted")
        else:
            accepted += [line[9:-1]] if words[0] == "RCPT" else []
            reply("235 ok" if words[0] == "AUTH" else "250 ok")


servers = [((host, 8099), functools.partial(Site, directory="site")) for host in (sys.argv[1], "127.0.0.1")]
for address, handler in servers + [((sys.argv[1], 587), relay), ((sys.argv[1], 8444), Hook)]:
    threading.Thread(target=socketserver.ThreadingTCPServer(address, handler).serve_forever).start()
print("ready", flush=True)
