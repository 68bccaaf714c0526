#!/bin/bash
# Runs as root in the VM, in a copy of this directory. A second run keeps the data.
set -euo pipefail

mapfile -t packages <packages.txt
if ! dpkg --status "${packages[@]}" &>/dev/null; then
    apt-get update
    DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends "${packages[@]}"
fi

mkdir -p /srv/crowdfunding
cp -r --no-preserve=mode config cron public /srv/crowdfunding/
install -d -o mysql -g mysql -m 750 /var/lib/mysql-files
install -m 644 config/mariadb.cnf /etc/mysql/mariadb.conf.d/90-crowdfunding.cnf
install -m 644 config/apache.conf /etc/apache2/sites-available/000-default.conf
systemctl enable mariadb apache2
systemctl restart mariadb apache2
mariadb --default-character-set=utf8mb4 <sql/schema.sql

# Run both jobs once, so that a missing right shows now and not at night.
runuser -u www-data php /srv/crowdfunding/cron/close.php
php /srv/crowdfunding/cron/statement.php
install -m 644 config/crontab /etc/cron.d/crowdfunding
sync
