# Quickly made packages of the platform, and the stand-in for systemd that runs them. `demo release-upgrade` uses them too.

# deb NAME VERSION [FIELD]: packs the directory NAME without compression.
deb() {
    mkdir -p "$1/DEBIAN"
    printf '%s\n' "Package: $1" "Version: $2" 'Architecture: amd64' 'Maintainer: Demo <root@localhost>' 'Description: demo' "${@:3}" \
        >"$1/DEBIAN/control"
    dpkg-deb -Znone --build "$1" "$1_$2.deb" >/dev/null
}

# lay_out PROGRAMS SOURCES: fills the directories scpd and scpctl, from a directory with the programs and from their sources.
lay_out() {
    local it from to
    for it in scpd scpctl; do install -D --strip "$1/$it" "$it/usr/bin/$it"; done
    grep ^debian/ "$2/debian/scpd.install" | while read -r from to; do install -Dt "scpd/$to" "$2/$from"; done
    install -Dt scpd/lib/systemd/system "$2/node/scpd.service"
    # Release 0.3 lacks this file.
    [ ! -e "$2/debian/scpd.dirs" ] || mkdir -p "scpd/$(cat "$2/debian/scpd.dirs")"
    for it in preinst postinst postrm; do install -D "$2/debian/scpd.$it" "scpd/DEBIAN/$it"; done
    sed -i 's/#DEBHELPER#/systemctl restart scpd/' scpd/DEBIAN/postinst
    echo /etc/apt/apt.conf.d/50scpd >scpd/DEBIAN/conffiles
}

# install_systemctl FLAGS DIRECTORY: on a server. scpd gets those flags, and the logs go to that directory.
install_systemctl() {
    [ -e /etc/scp-test-server ]
    echo "SHARE=$PWD LOGS=$2" >/etc/scp-test-server
    echo "SCPD_FLAGS='$1'" >/etc/default/scpd
    install "$REPOSITORY/tools/acceptance/src/demo/upgrade/systemctl" /usr/bin/systemctl
    mkdir -p /etc/systemd/system/multi-user.target.wants
}
