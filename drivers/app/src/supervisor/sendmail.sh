#!/bin/sh
# Sends to the platform's listener at localhost:25.
for argument; do
    # SMTP on standard input, which msmtp does not offer.
    [ "$argument" = -bs ] && exec bash -c 'exec 3<>/dev/tcp/127.0.0.1/25 4<&0; cat <&4 >&3 & cat <&3; kill $! 2>/dev/null; exit 0'
done
PATH=$PATH:/usr/bin:/run/scp/bin exec msmtp --host=127.0.0.1 --port=25 --domain=sendmail --from=SENDER "$@"
