#!/bin/bash
# Tomcat's examples from Debian, as a WAR: a servlet, JSPs, a WebSocket, and sessions that are kept in memory.
. "$(dirname "$0")/common.sh"

SESSION=/servlets/servlet/SessionExample

fetch() {
    unpack_debs tomcat10-examples
    rm -f examples.war
    # That file admits only clients on loopback.
    (cd debian/usr/share/tomcat10-examples/examples && zip -qr - . -x META-INF/context.xml) >examples.war
    rm -r debian
}

has_pages() {
    request 200 /servlets/servlet/HelloWorldExample
    contains '<h1>Hello World!</h1>'
    request 200 /jsp/jsp2/el/basic-arithmetic.jsp
    contains '<td>0.75</td>'
    request 200 /jsp/snp/snoop.jsp
    contains "Server name: $host"
    grep -qP 'Remote address: (?!127\.)\d' body || fail "Tomcat does not see the client's address"
}

# Debian 12's curl has no WebSockets. The key and its answer are the example of RFC 6455.
echoes() {
    /usr/bin/python3 - "$url" "$address" "$instance" <<'PYTHON' || fail "the WebSocket does not echo"
import socket, ssl, sys, urllib.parse

url, address, cookie = urllib.parse.urlsplit(sys.argv[1]), sys.argv[2], sys.argv[3]
plain = socket.create_connection((address, url.port or 443), timeout=60)
tls = ssl.create_default_context(cafile="ca.pem").wrap_socket(plain, server_hostname=url.hostname)
tls.sendall(
    f"GET /websocket/echoAnnotation HTTP/1.1\r\nHost: {url.netloc}\r\nCookie: {cookie}\r\n"
    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n".encode()
)
answer, head = tls.makefile("rb"), b""
while (line := answer.readline()).strip():
    head += line
assert head.startswith(b"HTTP/1.1 101") and b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" in head, head
tls.sendall(b"\x81\x85\0\0\0\0hello")  # A text frame whose mask is zero.
frame = answer.read(7)
assert frame == b"\x81\x05hello", frame
PYTHON
}

# Keeps the session's cookies in a file that is named after the instance.
start_session() {
    rm -f cookies
    request 200 $SESSION --data "dataname=basket&datavalue=of-${instance#*=}"
    grep -qiP '^set-cookie: JSESSIONID=.*; secure' headers || fail "Tomcat does not see HTTPS"
    cp cookies "session-${instance#*=}"
}

has_session() {
    cp "session-${instance#*=}" cookies
    request 200 $SESSION
    contains "basket = of-${instance#*=}"
}

before() {
    scpctl app push examples.war --instances 2 --disposable --name "$NAME" --wait
    passed "it is pushed"
    locate
    find_instances /index.html
    on_both has_pages
    on_both echoes
    passed "both instances serve a servlet, JSPs and a WebSocket"
    on_both start_session
    on_both has_session
    on_both has_session
    printf '%s\n' "$first" "$second" >instances
    passed "sessions stick to their instances"
}

after() {
    locate
    find_instances /index.html
    local kept=0
    for instance in $(<instances); do
        if [ "$instance" = "$first" ] || [ "$instance" = "$second" ]; then
            has_session
            kept=$((kept + 1))
        else
            [ "$(send $SESSION)" = 200 ] && new_sticky_cookie >/dev/null || fail "a client of the lost instance gets no other"
        fi
    done
    [ $kept -gt 0 ] || fail "no instance has survived"
    passed "$kept of 2 instances remain, with their sessions"
    on_both has_pages
    on_both echoes
    on_both start_session
    on_both has_session
    passed "both instances serve pages, a WebSocket and new sessions"
}

main "$@"
