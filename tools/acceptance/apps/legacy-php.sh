#!/bin/bash
# SPIP 3.2 from Debian 11, a content management system that does not start on PHP 8: the added runtime php7.4, MySQL, and an
# installer that writes its configuration to a shared directory.
. "$(dirname "$0")/common.sh"

STATIC_FILE=/spip.png
WARNING='no security updates'

fetch() {
    local mirror apt
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    [ -n "$mirror" ] || fail "apt knows no Debian mirror; run: apt-get update"
    rm -rf apt site
    mkdir -p apt/lists/partial
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror bullseye main" >apt/sources.list
    apt=(-o "Dir::Etc::SourceList=$PWD/apt/sources.list" -o Dir::Etc::SourceParts=-
        -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt" -o APT::Sandbox::User=root)
    apt-get -qq "${apt[@]}" update
    unpack_debs "${apt[@]}" spip php-getid3 php-pclzip php-xml-htmlsax3
    # Debian's configuration for several sites, and links to what is not unpacked here.
    rm -r debian/usr/share/spip/{config/*,IMG,local,mutualisation,plugins,sites,themes}
    find debian/usr/share/spip -xtype l -delete
    cp -rL debian/usr/share/spip site
    cp debian/etc/spip/ecran_securite.php site/config/
    mkdir site/pear
    cp -r debian/usr/share/php/XML site/pear/
    rm -r apt debian
    # No background jobs, which would ask its makers for updates; and an installation in one request, without JavaScript.
    echo "<?php define('_DEBUG_BLOCK_QUEUE', true); define('_UPGRADE_TIME_OUT', 300);" >site/config/mes_options.php
    # What its manual wants writable. The rest of tmp/ is a cache of compiled templates, which each instance keeps for itself.
    mkdir -p site/{IMG,local,tmp/sessions}
    echo 'Require all denied' >site/tmp/.htaccess
    printf '%s\n' 'shared = ["config", "IMG", "local", "tmp/sessions"]' '[php]' 'include_path = ".:/app/pear"' >site/scp.toml
    draw_pictures
    # The servers reach no mirror.
    [ -f php7.4.tar.zst ] || "$SCPCTL" app runtime build php7.4 php7.4.tar.zst --mirror "$mirror"
}

# submit STATUS PATH FORM [CURL_OPTION]...: fetches a page, and posts its form with the signed fields that it came with.
submit() {
    local status=$1 path=$2 form=$3 field fields=()
    shift 3
    request 200 "$path"
    extract_form "$form"
    for field in formulaire_action_args formulaire_action_sign; do
        fields+=(--form-string "$field=$(extract "name=.$field.[^>]*value=.\K[^'\"]*")")
    done
    request "$status" "$path" --form-string "formulaire_action=$form" "${fields[@]}" "$@"
}

# Cuts the response down to one line that starts at a form.
extract_form() {
    tr '\n' ' ' <body >line
    grep -oP "name=.formulaire_action.[^>]*value=.$1['\"].*" line >body || fail "the page has no form $1"
}

install() {
    local step='/ecrire/?exec=install' login='adresse_db=localhost&login_db=root&pass_db=&server_db=mysql&chmod=511'
    request 302 "$step&etape=chmod"
    request 200 "$step" --data "etape=2&$login"
    contains "class='success'"
    request 200 "$step" --data "etape=3&$login&choix_db=$(jq -er '.databases[0].schema' app.json)&tprefix=spip"
    contains "class='success'"
    request 302 "$step" --data "etape=3b&$login&nom=Clerk&email=clerk@example.org&login=clerk" \
        --data "pass=$PASSWORD&pass_verif=$PASSWORD"
    request 200 "$step&etape=4"
    request 302 "$step" --data etape=fin
}

log_in() {
    rm -f cookies
    request 302 '/ecrire/?exec=auteurs'
    submit 302 '/spip.php?page=login&url=%2Fecrire%2F' login --form var_login=clerk --form "password=$PASSWORD"
}

is_logged_in() {
    request 200 '/ecrire/?exec=auteur&id_auteur=1'
    contains clerk@example.org
}

upload() {
    submit 302 '/ecrire/?exec=documents&ajouter=oui' joindre_document \
        --form joindre_upload=1 --form "fichier_upload[]=@$1.png"
}

# Its row in the database, and the file.
has_upload() {
    request 200 '/ecrire/?exec=documents'
    serves "$1.png" "/$(extract "IMG/png/$1[^.'\"]*\.png")"
}

has_front_page() {
    request 200 /
    contains 'page_sommaire'
}

warns() {
    scpctl "$@" >shown 2>&1 || true
    grep -F "$WARNING" shown | grep -qE "php7\.4|$NAME" || fail "scpctl $* does not warn: $(<shown)"
}

before() {
    if scpctl app push site --name "$NAME" --instances 2 --disposable --db mysql --wait 2>&1 | tee refusal; then fail "it starts on PHP 8.2"; fi
    grep -q 'undefined function get_magic_quotes_gpc' refusal || fail "the push does not show PHP's error"
    grep -q -- '--runtime php7.4' refusal || fail "the push does not suggest php7.4"
    passed "it does not start on PHP 8.2, and the push says why"
    scpctl app runtime add php7.4 --file php7.4.tar.zst
    scpctl app push site --name "$NAME" --instances 2 --disposable --db mysql --runtime php7.4 --wait
    warns app show "$NAME"
    warns status
    passed "it is pushed with php7.4, and app show and status warn"
    locate
    find_instances $STATIC_FILE
    instance=$first
    install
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
    upload after
    on_both has_upload after
    passed "a new login and a new upload work"
}

main "$@"
