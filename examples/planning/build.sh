#!/bin/bash
# build.sh FILE.war: needs Debian's default-jdk-headless, libtomcat10-java and libpostgresql-jdbc-java.
set -euo pipefail
war=$(realpath "${1:?usage: build.sh FILE.war}")
cd "$(dirname "$0")"

classes=$(mktemp -d)
trap 'rm -r "$classes"' EXIT
javac --release 17 -encoding UTF-8 -Xlint:all,-path -Werror -d "$classes/WEB-INF/classes" \
    -classpath /usr/share/java/tomcat10-servlet-api.jar:/usr/share/java/postgresql.jar src/planning/*.java
jar --create --file "$war" -C web . -C "$classes" WEB-INF/classes
