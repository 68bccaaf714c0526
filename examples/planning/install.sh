#!/bin/bash
# Runs as root in each VM, in a directory with planning.war, planning.env and packages.txt.
set -euo pipefail

mapfile -t packages <packages.txt
if ! dpkg --status "${packages[@]}" &>/dev/null; then
    apt-get update
    DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends "${packages[@]}"
fi

install -m 600 planning.env /etc/planning.env
mkdir -p /etc/systemd/system/tomcat10.service.d
cat >/etc/systemd/system/tomcat10.service.d/planning.conf <<'END'
[Service]
EnvironmentFile=/etc/planning.env
# Start quickly on one processor.
Environment=JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1
END
ln -sf /usr/share/java/postgresql.jar /var/lib/tomcat10/lib/
systemctl stop tomcat10
rm -rf /var/lib/tomcat10/webapps/ROOT
install -m 644 planning.war /var/lib/tomcat10/webapps/ROOT.war
systemctl enable --now tomcat10
sync

for _ in {1..300}; do
    if python3 -c 'import urllib.request as r; r.urlopen("http://localhost:8080/health")' 2>/dev/null; then exit; fi
    sleep 3
done
echo "Tomcat does not answer; see: journalctl -u tomcat10" >&2
exit 1
