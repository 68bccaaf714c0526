#!/bin/sh -e
# expand-war WAR CONTEXT USES_JAVAX SHARED_DIRECTORY...
# Does what Tomcat would do with a WAR, and then replaces its shared directories with links. WAR is `.` if it is unpacked.
war=$1 context=$2 uses_javax=$3
shift 3
cd "$CATALINA_BASE"
[ ! -d "webapps/$context" ] || exit 0
rm -rf expanded converted
mkdir expanded
if [ "$war" = . ]; then
    printf './%s\n' "$@" >temp/shared
    tar -C /app --no-wildcards --exclude-from=temp/shared -cf - . | tar -C expanded -xf -
else
    (cd expanded && java -m jdk.jartool/sun.tools.jar.Main -xf "/app/$war")
fi
if [ "$uses_javax" = true ]; then
    java -jar lib/migration.jar expanded converted
    rm -rf expanded
    mv converted expanded
fi
for dir; do
    rm -rf "expanded/$dir"
    mkdir -p "$(dirname "expanded/$dir")"
    ln -s "/app/$dir" "expanded/$dir"
done
mv expanded "webapps/$context"
