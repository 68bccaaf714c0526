# The steps of the demo of stock images. `steps.sh STEP` runs in a directory that all machines see.

PATIENCE_S=120
HERE=$(dirname "$0")
. "$HERE/../../prelude.sh"
. "$HERE/../registry.sh"
. "$HERE/images.sh"
REGISTRY=10.77.0.200:5000
TREE=$PWD/image-tree

visit() { curl -fsS --max-time 30 --noproxy '*' --cacert apps-ca.pem --connect-to ::10.77.0.11: "${@:2}" "https://stock.apps.internal/$1"; }

# task SERVICE COMMAND: in a new container of the service, which reaches the running one by its name.
task() { scpctl app run stock --service "$1" -- "$2"; }

# prints TEXT COMMAND…
prints() {
    local output
    output=$("${@:2}") || true
    [[ $output == *"$1"* ]] || { echo "expected $1 in: $output" >&2 && return 1; }
}

publish() {
    eventually registry_answers
    publish_mongodb
    publish_openssh
    publish_redis
    publish_java

    mkdir -p stock/keys && cp "$HERE/compose.yaml" stock
    ssh-keygen -q -t ed25519 -N '' -C clerk -f stock/keys/clerk
    printf 'REGISTRY=%s\nPUBLIC_KEY=%s\n' "$REGISTRY" "$(cat stock/keys/clerk.pub)" >stock/.env
}

# The pull and the Java service trust the registry only because the city does.
push() {
    scpctl network allow "${REGISTRY%:*}" "tcp:${REGISTRY#*:}" --project default
    scpctl app settings set --trust-ca vendor=registry/ca.crt
    scpctl app push stock/compose.yaml --share-size 1GiB
    eventually scpctl app ca >apps-ca.pem
}

over_ssh() {
    task ssh "cp /keys/clerk /tmp/key && chmod 600 /tmp/key &&
        ssh -i /tmp/key -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null clerk@ssh '$1'"
}

store() {
    eventually visit note -d tulip
    eventually task mongodb "echo '{\"flower\": \"tulip\"}' | mongoimport --host mongodb --db town --collection beds --writeConcern '{j: true}'"
    eventually prints OK task redis 'redis-cli -h redis set flower tulip'
    eventually over_ssh 'echo tulip >files/flower'
}

# The second push downloads no layer, and replaces every container.
update() {
    local before
    before=$(grep -c '"GET .*/blobs/' registry/log)
    sed -i 's/^    image: .*/&\n    env_file: round.env/' stock/compose.yaml
    echo ROUND=2 >stock/round.env
    scpctl app push stock/compose.yaml

    # skopeo reads each image's configuration again.
    (($(grep -c '"GET .*/blobs/' registry/log) - before <= 4))
}

check_mongodb() { eventually prints tulip task mongodb 'mongoexport --host mongodb --db town --collection beds'; }

check_openssh() { eventually prints 'tulip by clerk' over_ssh 'echo $(cat files/flower) by $(id -un)'; }

check_redis() {
    eventually prints tulip task redis 'redis-cli -h redis get flower'
    prints redis task redis 'ls -ld /data/appendonlydir'
    prints 777 task redis 'cat /proc/sys/net/core/somaxconn'
}

check_java() {
    eventually prints 'tulip by notes' visit note
    prints '{}' visit peer
    json app show stock | jq -e '.services[] | select(.name == "notes") | .memory_mib == 656'
}

"$@"
