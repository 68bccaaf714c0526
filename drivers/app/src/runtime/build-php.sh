if [ -f composer.json ] && [ ! -d vendor ]; then
    if ! command -v composer >/dev/null; then
        echo "This runtime has no composer. Run 'composer install --no-dev' yourself, and push the package with vendor/."
        exit 127
    fi
    export COMPOSER_MEMORY_LIMIT=-1 COMPOSER_NO_INTERACTION=1
    if [ -n "${SCP_COMPOSER_REGISTRY:-}" ]; then
        case "$SCP_COMPOSER_REGISTRY" in http://*) composer config --global secure-http false; esac
        composer config --global repositories.packagist.org composer "$SCP_COMPOSER_REGISTRY"
    fi
    composer install --no-dev --no-progress --optimize-autoloader
fi
