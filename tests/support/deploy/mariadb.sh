#!/bin/sh
# Emulates the MariaDB image's entry point (for the variables that deploy/ sets) and its healthcheck.sh.
set -eu
[ "${1-}" != --connect ] || exec mariadb --execute "USE $MARIADB_DATABASE"
: "${MARIADB_RANDOM_ROOT_PASSWORD:?the image does not start without a word on the password of root}"
install -d -o mysql /run/mysqld
chown mysql /var/lib/mysql
[ -d /var/lib/mysql/mysql ] || mariadb-install-db --user=mysql --skip-test-db --skip-name-resolve
cat > /run/mysqld/first.sql <<END
CREATE USER IF NOT EXISTS '$MARIADB_USER'@'%' IDENTIFIED BY '$(cat "$MARIADB_PASSWORD_FILE")';
GRANT ALL ON $MARIADB_DATABASE.* TO '$MARIADB_USER'@'%';
CREATE DATABASE IF NOT EXISTS $MARIADB_DATABASE;
END
exec mariadbd --user=mysql --bind-address=0.0.0.0 --skip-name-resolve --init-file=/run/mysqld/first.sql "$@"
