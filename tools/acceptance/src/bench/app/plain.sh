#!/bin/sh
# plain.sh ADDRESS: serves ./site with Debian's Apache, PHP and MariaDB, and writes the certificate ca.pem. The programs have their
# own defaults, apart from TLS and PHP's limits for uploads. They end with the network namespace in which this script runs.
set -eu
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=plain -addext "subjectAltName=IP:$1" \
    -keyout key.pem -out ca.pem
mkdir database
cat >database/init.sql <<END
CREATE DATABASE town_blog;
GRANT ALL ON town_blog.* TO blogger@localhost IDENTIFIED BY 'typed-in';
END
chown -R www-data: site database

mariadb-install-db --no-defaults --user=www-data --datadir="$PWD/database/data" --skip-test-db
setsid --fork /usr/sbin/mariadbd --no-defaults --user=www-data --datadir="$PWD/database/data" --socket="$PWD/database/socket" \
    --skip-networking --character-set-server=utf8mb4 --init-file="$PWD/database/init.sql" >mariadb.log 2>&1
timeout 60 sh -c 'until mariadb --no-defaults --socket=database/socket -u blogger -ptyped-in -e "" town_blog; do sleep 0.2; done' ||
    { cat mariadb.log >&2; exit 1; }

for module in mpm_prefork authz_core dir mime ssl; do
    echo "LoadModule ${module}_module /usr/lib/apache2/modules/mod_$module.so"
done >apache.conf
cat >>apache.conf <<END
LoadModule php_module $(echo /usr/lib/apache2/modules/libphp[0-9]*.so)
Listen $1:443
ServerName $1
User www-data
Group www-data
DefaultRuntimeDir .
PidFile apache.pid
ErrorLog apache.log
TypesConfig /etc/mime.types
SSLEngine on
SSLCertificateFile ca.pem
SSLCertificateKeyFile key.pem
DocumentRoot site
DirectoryIndex index.php
AddHandler application/x-httpd-php .php
php_admin_value upload_max_filesize 128M
php_admin_value post_max_size 128M
php_admin_value mysqli.default_socket $PWD/database/socket
END
/usr/sbin/apache2 -d "$PWD" -f apache.conf
