# MariaDB behind a TCP route, with a client that logs as `database_writer.py` does.
# Tests replace the words LOG and PAUSE.
fleets:
  f:
    environment: {PATH: "/usr/sbin:/usr/bin:/bin"}
    routes:
      db: {api: tcp, agent: f/db, port: 7410}
    agents:
      db:
        runtime: exec
        config: {probe: {kind: tcp}}
        # InnoDB writes its pages with `io_submit` and `O_DIRECT`, and does so all the time.
        command:
          - sh
          - -ec
          - |
            options="--no-defaults --datadir=$HOME/data --innodb-log-file-size=4M --innodb-buffer-pool-size=16M"
            [ -d data ] || mariadb-install-db $options
            exec mariadbd $options --port=$PORT_BASE --bind-address=127.0.0.1 --socket=/tmp/socket \
              --skip-grant-tables --innodb-use-native-aio=1 --innodb-flush-method=O_DIRECT \
              --innodb-max-dirty-pages-pct=0.001
      writer:
        runtime: exec
        network: local
        command:
          - sh
          - -c
          - |
            while sleep PAUSE; do
              number=$(date +%s%N)
              mariadb --no-defaults -h 127.0.0.1 -P 7410 test -e "
                create table if not exists numbers (number bigint primary key);
                insert into numbers values ($number)" && echo "mariadb $number $(date +%s%N)" >> LOG
            done
