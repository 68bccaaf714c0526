#!/bin/bash
# Starts a registry, an SFTP server or S3 storage for the console's tasks. It runs on n1, in a mount namespace of its own.
set -eu
demos=$(dirname "$0")/../../tools/acceptance/src/demo
export REGISTRY=10.77.0.11:5000 TARGET=$1
# shellcheck source=/dev/null
. "$demos/compose/registry.sh"
# shellcheck source=/dev/null
. "$demos/disaster/targets.sh"
NAS=10.77.0.11

daemon() { setsid --fork "${@:2}" </dev/null >>"$1.log" 2>&1; }
eventually() {
    for _ in {1..60}; do "$@" && return; sleep 1; done
    return 1
}

mkdir -p "services/$1/work"
cd "services/$1/work"
[ ! -e started ] || exit 0
printf %s "$2" >target-password
case $1 in
    registry)
        export -f serve_registry
        daemon registry bash -c serve_registry
        eventually registry_answers
        publish_image box:1 '{"Cmd": ["httpd", "-f", "-p", "80", "-h", "/etc"], "ExposedPorts": {"80/tcp": {}}}'
        scpctl network allow "$NAS" tcp:5000 --project default
        ;;
    sftp)
        ln -sfn ../../../openssh openssh
        # A package that adds a user replaces the machine's /etc/passwd, which would detach the mount on that file.
        cp -a /etc /run/sftp-etc
        mount --bind /run/sftp-etc /etc
        serve_sftp
        ;;
    s3)
        mkdir -p ../n7/nas
        serve_s3
        s3 -f -X PUT -H 'x-amz-bucket-object-lock-enabled: true' "http://$NAS:9000/backups"
        ;;
esac
touch started
