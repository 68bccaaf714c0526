# For ports.txt. n2 is outside the city: it has the registry, and is the client. The source demo uses some functions too.

start_forge_registry() {
    local REGISTRY=10.77.0.12:5000
    serve_registry >/dev/null 2>&1 &
    soon registry_answers && publish_image forge:1 '{}' /usr/bin/perl
}

# write_answer_script FILE: `perl FILE tcp|udp PORT` answers each client with its address.
write_answer_script() {
    cat >"$1" <<'PERL'
$is_udp = $ARGV[0] eq "udp";
socket(S, 2, $is_udp ? 2 : 1, 0) && bind(S, pack("Snx12", 2, $ARGV[1])) or die $!;
sub answer { "$ARGV[0] from " . join(".", unpack("x4C4", $_[0])) . "\n" }
if ($is_udp) { send(S, answer($peer), 0, $peer) while $peer = recv(S, $data, 99, 0) }
listen(S, 5);
while ($peer = accept(C, S)) { syswrite(C, answer($peer)); close(C) }
PERL
}

# Two sites, a TCP port and a UDP port. The last three answer with their client's address.
forge_project() {
    mkdir -p forge/code/cgi-bin
    printf '#!/bin/sh\nprintf "\\r\\nstaff from $REMOTE_ADDR"\n' >forge/code/cgi-bin/who && chmod +x forge/code/cgi-bin/who
    write_answer_script forge/code/answer.pl
    cat >forge/compose.yaml <<'YAML'
x-box: &box {image: '10.77.0.12:5000/forge:1', mem_limit: 64m, stop_grace_period: 1s, volumes: ['./code:/code:ro']}
services:
  web:
    <<: *box
    command: sh -c 'echo catalogue >/tmp/index.html; httpd -p 0.0.0.0:8081 -h /code; exec httpd -f -p 8080 -h /tmp'
    ports: ['8080:8080', '8081:8081']
  git:
    <<: *box
    command: perl /code/answer.pl tcp 22
    ports: ['2222:22']
  video:
    <<: *box
    command: perl /code/answer.pl udp 10000
    ports: ['10000:10000/udp']
YAML
}

push_forge() { scpctl app push forge/compose.yaml --registry-ca registry/ca.crt --share-size 128MiB "$@" 2>&1; }

# forge_answers tcp|udp ADDRESS PORT: prints the answer, and fails without one.
forge_answers() {
    python3 - "$@" <<'PYTHON'
import socket, sys
protocol, address, port = sys.argv[1:]
client = socket.socket(type=socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM)
client.settimeout(2)
client.connect((address, int(port)))
if protocol == "udp":
    client.send(b"hello")
answer = client.recv(99)
print(answer.decode())
sys.exit(not answer)
PYTHON
}

# all_of_forge ADDRESS: both sites and both ports.
all_of_forge() {
    ROUTER=$1 page catalogue https://forge.apps.internal/ && ROUTER=$1 page 'staff from 10.77.0.12' https://staff.example.org/cgi-bin/who &&
        soon forge_answers tcp "$1" 2222 && soon forge_answers udp "$1" 10000
}
