# For sources.txt. n2 is outside the city, and has the git server and the registry. The source demo uses some functions too.
BULLETIN_HTTPS=https://10.77.0.12:4443/bulletin

# serve_git ADDRESS: serves repositories/ at port 4443, to the user ci with git-token. Its CA is town.pem.
serve_git() {
    certify git "IP:$1" && openssl rand -hex 16 >git-token || return
    python3 "$HERE/git-server.py" "$1" 4443 repositories >git-server.log 2>&1 &
    soon grep -q ready git-server.log
}

# commit_all MESSAGE: in the current directory.
commit_all() { git add . && git -c user.name=ci -c user.email=ci@town.example commit -qm "$1"; }

# Serves repositories/bulletin over HTTPS and SSH. The account git exists only for this SSH server.
start_git_server() {
    git init -q -b main repositories/bulletin && serve_git 10.77.0.12 || return

    ssh-keygen -q -t ed25519 -N '' -f deploy-key && dropbearkey -t ed25519 -f git-host.key >/dev/null 2>&1 || return
    install -d -m 700 /run/git-home /run/git-home/.ssh && install -m 600 deploy-key.pub /run/git-home/.ssh/authorized_keys
    ln -s "$PWD/repositories/bulletin" /run/git-home/bulletin && echo git:x:0:0::/run/git-home:/bin/sh >git-passwd
    unshare --mount sh -c 'mount --bind git-passwd /etc/passwd && exec dropbear -F -E -s -P /run/git-home/pid -r git-host.key -p 10.77.0.12:2222' >git-ssh.log 2>&1 &

    soon has_text ssh-ed25519 ssh-keyscan -t ed25519 -p 2222 10.77.0.12
}

# commit_bulletin VERSION [STATUS]
commit_bulletin() (
    cd repositories/bulletin || exit
    echo "<?php http_response_code(${2:-200}); echo 'bulletin $1';" >index.php && echo 'health_timeout = 5' >scp.toml
    commit_all "Version $1"
)

bulletin_commit() { git -C repositories/bulletin rev-parse HEAD; }
bulletin_page() { page "bulletin $1" "https://${2:-bulletin}.apps.internal/"; }

# rehearsal_count COUNT: whether so many pushes were rehearsed.
rehearsal_count() { holds "map(select(.kind == \"rehearsed_push\")) | length == $1" operation list; }

# publish_notice TEXT: moves the tag notice:1 to an image that serves this text.
publish_notice() {
    local REGISTRY=${REGISTRY:-10.77.0.12:5000} TREE=notice-tree
    mkdir -p notice-tree/www && echo "$1" >notice-tree/www/index.html && publish_image notice:1 '{}'
}

push_notice() {
    mkdir -p notice && cat >notice/compose.yaml <<'YAML'
services:
  web:
    image: 10.77.0.12:5000/notice:1
    mem_limit: 64m
    stop_grace_period: 1s
    command: httpd -f -p 80 -h /www
    ports: ['80:80']
YAML
    scpctl app push notice/compose.yaml --registry-ca registry/ca.crt --share-size 128MiB "$@"
}
