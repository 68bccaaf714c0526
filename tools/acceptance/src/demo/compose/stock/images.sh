# Images with the habits of the official ones: an entry point that starts as root, prepares a VOLUME and becomes another user.
# The programs are in ./mongodb (conda-forge's prefix), in ./openssh (Debian's unpacked package), and on this machine.

# begin_image USER UID: empties $TREE, and gives it that user and the tools of an entry point.
begin_image() {
    rm -rf "$TREE" && mkdir -p "$TREE"/{bin,etc,usr/local/bin}
    printf 'root:x:0:0::/root:/bin/sh\n%s:x:%s:%s::/data:/bin/sh\n' "$1" "$2" "$2" >"$TREE/etc/passwd"
    printf 'root:x:0:\n%s:x:%s:\n' "$1" "$2" >"$TREE/etc/group"
    for tool in chown chmod cp find id mkdir; do ln -s busybox "$TREE/bin/$tool"; done
}

# add_entry_point USER SERVER DIRECTORY: for the command SERVER, it gives DIRECTORY to USER and becomes that user.
add_entry_point() {
    cat >"$TREE/usr/local/bin/entrypoint" <<SCRIPT
#!/bin/sh -e
[ "\${1#-}" = "\$1" ] || set -- $2 "\$@"
if [ "\$1" = $2 ] && [ "\$(id -u)" = 0 ]; then
    find $3 ! -user $1 -exec chown $1 {} +
    chown $1 /proc/\$\$/fd/1 /proc/\$\$/fd/2
    exec setpriv --reuid $1 --regid $1 --clear-groups "\$0" "\$@"
fi
exec "\$@"
SCRIPT
    chmod +x "$TREE/usr/local/bin/entrypoint"
}

# libraries_of PROGRAM…: the paths of the libraries that they load.
libraries_of() { { ldd "$@" 2>/dev/null || true; } | grep -o '/[^ ]* (' | cut -d' ' -f1 | sort -u; }

# image_config COMMAND PORT VOLUME [FURTHER]: COMMAND and FURTHER are JSON.
image_config() {
    jq -n --argjson command "$1" --arg port "$2/tcp" --arg volume "$3" --argjson further "${4:-null}" \
        '{Entrypoint: ["entrypoint"], Cmd: $command, ExposedPorts: {($port): {}}, Volumes: {($volume): {}},
          Env: ["PATH=/usr/local/bin:/opt/server/bin:/usr/sbin:/usr/bin:/bin"]} + $further'
}

publish_mongodb() {
    local prefix library system=()
    prefix=$(realpath mongodb)
    begin_image mongodb 999 && add_entry_point mongodb mongod /data/db
    mkdir -p "$TREE"/{data/db,opt/server/{bin,lib}}
    cp -L "$prefix"/bin/mongo{d,import,export} "$TREE/opt/server/bin"
    for library in $(libraries_of "$prefix"/bin/mongo{d,import,export}); do
        if [[ $library == "$prefix"/* ]]; then cp -L "$library" "$TREE/opt/server/lib"; else system+=("$library"); fi
    done
    publish_image mongodb:8 "$(image_config '["mongod"]' 27017 /data/db)" /usr/bin/setpriv "${system[@]}"
}

publish_redis() {
    begin_image redis 999 && add_entry_point redis redis-server .
    publish_image redis:7 "$(image_config '["redis-server"]' 6379 /data '{"WorkingDir": "/data"}')" \
        /usr/bin/{setpriv,redis-server,redis-cli}
}

# sshd stays root, and confines each connection with chroot.
publish_openssh() {
    local libraries
    begin_image clerk 1001
    echo 'sshd:x:100:65534::/run/sshd:/bin/false' >>"$TREE/etc/passwd"
    mkdir -p "$TREE/etc/ssh"
    cp -a openssh/usr "$TREE" && rm -r "$TREE/usr/share"
    printf '%s\n' 'HostKey /data/host-key' 'AuthorizedKeysFile /etc/ssh/clerk.pub' 'PasswordAuthentication no' \
        >"$TREE/etc/ssh/sshd_config"
    cat >"$TREE/usr/local/bin/entrypoint" <<'SCRIPT'
#!/bin/sh -e
[ -e /data/host-key ] || ssh-keygen -q -t ed25519 -N '' -f /data/host-key
mkdir -p /run/sshd /data/files
chown clerk /data/files
echo "$PUBLIC_KEY" >/etc/ssh/clerk.pub
exec "$@"
SCRIPT
    chmod +x "$TREE/usr/local/bin/entrypoint"
    mapfile -t libraries < <(libraries_of openssh/usr/sbin/sshd openssh/usr/lib/openssh/*)
    publish_image openssh:9 "$(image_config '["/usr/sbin/sshd", "-D", "-e"]' 22 /data)" /usr/bin/ssh{,-keygen} "${libraries[@]}"
}

publish_java() {
    local libraries
    begin_image notes 1002 && add_entry_point notes java /data
    jlink --add-modules jdk.httpserver,jdk.crypto.ec --output "$TREE/opt/server"
    javac -d "$TREE/app" "$HERE/Notes.java"
    mapfile -t libraries < <(libraries_of "$TREE"/opt/server/lib/{server/libjvm,libjli,libzip}.so | grep -v /opt/server/)
    publish_image notes:1 "$(image_config '["java", "-cp", "/app", "Notes"]' 8080 /data \
        '{"Healthcheck": {"Test": ["CMD", "wget", "-qO-", "http://127.0.0.1:8080/memory"]}}')" /usr/bin/setpriv "${libraries[@]}"
}
