# Shared by the scripts that run a directory for tests. Each takes: FOLDER start ADDRESS, FOLDER stop, FOLDER disable USER.
# FOLDER gets ca.pem, service.txt (the platform's password or client secret) and password.txt (that of all people).
# joao (joão.simões@town.example) is in the groups it and clerks, maria in clerks, and rui in neither.
set -euo pipefail
PATH=$PATH:/usr/sbin
mkdir -p "$1" && cd "$1"
PASSWORD='Câmara-2026 (municipal)'
SERVICE='Service-2026-secret'

# credentials ADDRESS: the passwords, a CA, and the server's certificate.
credentials() {
    echo "$PASSWORD" >password.txt
    echo "$SERVICE" >service.txt
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30)
    "${new[@]}" -subj '/CN=Town CA' -keyout ca.key -out ca.pem 2>>log
    "${new[@]}" -subj /CN=directory -CA ca.pem -CAkey ca.key -keyout server.key -out server.pem \
        -addext "subjectAltName=IP:$1" -addext basicConstraints=CA:FALSE 2>>log
}

# serve ADDRESS PORT COMMAND…: starts the server, and waits for its port.
serve() {
    setsid "${@:3}" </dev/null >>log 2>&1 &
    echo $! >pid
    until (: <>"/dev/tcp/$1/$2") 2>/dev/null; do
        kill -0 "$(cat pid)" || { tail log >&2 && exit 1; }
        sleep 0.1
    done
}

stop() { kill "$(cat pid)"; }
