#!/bin/bash
# WordPress from Debian: PHP 8.2, MySQL with a hard-coded login at localhost, and a detected upload directory.
# `demo legacy` and `bench app` push it without a wp-config.php, and run `set_up`.
. "$(dirname "$0")/common.sh"

STATIC_FILE=/wp-includes/images/blank.gif

fetch() {
    unpack_debs wordpress wordpress-theme-twentytwentythree php-getid3 libjs-underscore libjs-cropper
    rm -rf site
    # Debian's own configuration, and links to what is not unpacked here.
    rm debian/usr/share/wordpress/{.htaccess,wp-config.php}
    find debian/usr/share/wordpress -xtype l -delete
    cp -rL debian/usr/share/wordpress site
    rm -r debian
    # Keeps WordPress from asking its makers for updates.
    mkdir site/wp-content/mu-plugins
    echo "<?php define('WP_HTTP_BLOCK_EXTERNAL', true);" >site/wp-content/mu-plugins/offline.php
    draw_pictures
}

write_config() {
    sed -e 's/database_name_here/town_blog/; s/username_here/blogger/; s/password_here/hard-coded/' \
        -e "s/^\(define( '\([A-Z_]*\)', *\)'put your unique phrase here'/\1'\2-$(</proc/sys/kernel/random/uuid)'/" \
        site/wp-config-sample.php >site/wp-config.php
    grep -q hard-coded site/wp-config.php || fail "wp-config-sample.php has changed"
}

create_tables() {
    request 200 '/wp-admin/install.php?step=2' --data-urlencode 'weblog_title=Câmara de Águeda' \
        --data "user_name=clerk&admin_password=$PASSWORD&admin_password2=$PASSWORD&admin_email=clerk@example.org"
    contains 'WordPress has been installed'
}

log_in() {
    rm -f cookies
    request 302 /wp-admin/profile.php
    request 302 /wp-login.php --data log=clerk --data "pwd=$PASSWORD"
    grep -qiP '^set-cookie: wordpress_sec_.*; secure' headers || fail "WordPress does not see HTTPS"
}

# Also sets `nonce`, which the REST API wants beside the cookie.
is_logged_in() {
    request 200 '/wp-admin/admin-ajax.php?action=rest-nonce'
    nonce=$(<body)
    request 200 '/?rest_route=/wp/v2/users/me' --header "X-WP-Nonce: $nonce"
    contains '"name":"clerk"'
}

# upload NAME: sends NAME.png, and keeps WordPress's description of it in NAME.json.
upload() {
    request 201 '/?rest_route=/wp/v2/media' --header "X-WP-Nonce: $nonce" --form "file=@$1.png"
    cp body "$1.json"
}

# Its row in the database, the file, and a thumbnail.
has_upload() {
    request 200 "/?rest_route=/wp/v2/media/$(jq -er .id "$1.json")"
    contains "$1"
    serves "$1.png" "$(jq -er .source_url "$1.json")"
    request 200 "$(jq -er .media_details.sizes.thumbnail.source_url "$1.json")"
    contains PNG
}

has_front_page() {
    request 200 /
    contains 'Câmara de Águeda'
}

# Uploads a plugin on its admin page, and activates it. It answers /?tides, and leaves a dump among the uploads.
install_plugin() {
    mkdir -p tides
    cat >tides/tides.php <<'PHP'
<?php
/* Plugin Name: Tides */
register_activation_hook(__FILE__, function () {
    file_put_contents(wp_upload_dir()['basedir'] . '/tides.sql', "-- confidential\n") or wp_die('no dump');
});
add_action('init', fn () => isset($_GET['tides']) and exit('high water at noon'));
PHP
    zip -qrm tides.zip tides
    request 200 '/wp-admin/plugin-install.php?tab=upload'
    request 200 '/wp-admin/update.php?action=upload-plugin' --form pluginzip=@tides.zip \
        --form "_wpnonce=$(extract 'name="_wpnonce" value="\K[^"]+')"
    contains 'Plugin installed successfully'
    request 302 "/wp-admin/$(extract 'plugins\.php\?action=activate[^"]+' | sed 's/&amp;/\&/g')"
    request 200 '/?tides'
    contains 'high water at noon'
}

set_up() {
    host=$1 address=$2 url=https://$1
    request 302 /
    grep -qi '^location: .*/setup-config.php' headers || fail "WordPress does not offer its installer"
    request 200 '/wp-admin/setup-config.php?step=2' --data 'dbname=town_blog&uname=blogger&pwd=typed-in&dbhost=localhost&prefix=wp_'
    contains 'All right, sparky'
    create_tables
    has_front_page
    log_in
    install_plugin
    passed "its installer has written wp-config.php, and a plugin is installed"
    is_logged_in
    upload before
    has_upload before
}

before() {
    write_config
    scpctl app push site --name "$NAME" --instances 2 --disposable --db mysql --wait
    passed "it is pushed"
    locate
    find_instances $STATIC_FILE
    instance=$first
    create_tables
    on_both has_front_page
    log_in
    on_both is_logged_in
    passed "it is installed, and both instances accept the login"
    upload before
    on_both has_upload before
    passed "both instances serve the upload"
}

after() {
    locate
    find_instances $STATIC_FILE
    on_both has_front_page
    on_both is_logged_in
    on_both has_upload before
    passed "the earlier login and upload work on both instances"
    instance=$second
    log_in
    is_logged_in
    upload after
    on_both has_upload after
    passed "a new login and a new upload work"
}

main "$@"
