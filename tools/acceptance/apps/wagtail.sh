#!/bin/bash
# Wagtail from PyPI: Django with PostgreSQL and vendored wheels. Its command, `collectstatic`, `migrate`, static files and
# media are all detected.
. "$(dirname "$0")/common.sh"

fetch() {
    rm -rf site venv
    mkdir site
    printf '%s\n' 'Django==5.2.*' 'wagtail==8.1.*' 'psycopg[binary]' dj-database-url gunicorn >requirements.txt
    # The servers' own Python, because another one may choose wheels that it refuses.
    /usr/bin/python3 -m venv venv
    venv/bin/pip wheel --quiet --wheel-dir wheels --requirement requirements.txt
    venv/bin/pip install --quiet --no-compile --no-index --find-links wheels wagtail
    venv/bin/wagtail start town site
    rm -r venv
    mv wheels requirements.txt site/
    cat >>site/town/settings/production.py <<'PYTHON'

import os

import dj_database_url

SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = [os.environ["SITE_HOST"]]
DATABASES = {"default": dj_database_url.config("DATABASE_URL")}
PYTHON
    draw_pictures
}

token() { extract 'name="csrfmiddlewaretoken" value="\K[^"]+'; }

log_in() {
    rm -f cookies
    request 302 /admin/
    request 200 /admin/login/
    # Django refuses this origin unless it sees HTTPS.
    request 302 /admin/login/ --header "Origin: $url" --data "csrfmiddlewaretoken=$(token)&username=clerk&password=$PASSWORD"
}

is_logged_in() {
    request 200 /admin/account/
    contains clerk@example.org
}

# upload NAME: sends NAME.png, and keeps the path of its page in NAME.page.
upload() {
    request 200 /admin/images/add/
    request 302 /admin/images/add/ --header "Origin: $url" --form "csrfmiddlewaretoken=$(token)" \
        --form "title=$1" --form "file=@$1.png"
    request 200 '/admin/images/?ordering=-created_at'
    extract 'href="\K/admin/images/\d+/' >"$1.page"
}

# Its row in the database, a rendition, and the file.
has_upload() {
    request 200 "$(<"$1.page")"
    request 200 "$(extract "/media/images/$1[^\"]*")"
    contains PNG
    serves "$1.png" "/media/original_images/$1.png"
}

has_front_page() {
    request 200 /
    contains 'Welcome to your new Wagtail site'
    request 200 "$(extract '/static/css/welcome_page[^"]+')"
    grep -qi '^content-type: text/css' headers || fail "a style sheet has another type"
}

before() {
    local domain
    domain=$(scpctl app settings -o json | jq -er .domain)
    scpctl app push site --name "$NAME" --instances 2 --disposable --db postgres --env DJANGO_SETTINGS_MODULE=town.settings.production \
        --env "SECRET_KEY=$(</proc/sys/kernel/random/uuid)" --env "SITE_HOST=$NAME.$domain" --wait --timeout 900
    passed "it is pushed, built and migrated"
    scpctl app run "$NAME" -- env "DJANGO_SUPERUSER_PASSWORD=$PASSWORD" \
        python manage.py createsuperuser --noinput --username clerk --email clerk@example.org
    locate
    find_instances /admin/login/
    on_both has_front_page
    instance=$first
    log_in
    on_both is_logged_in
    passed "both instances accept the login of a user that a task has created"
    upload before
    on_both has_upload before
    passed "both instances serve the upload"
}

after() {
    locate
    find_instances /admin/login/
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
