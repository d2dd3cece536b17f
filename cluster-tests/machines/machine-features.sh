# shellcheck shell=bash disable=SC2154,SC2016
# The steps of cluster-tests/machines/run for features that depend on the kernel, on systemd or on restic.
#
# Only `sick` needs three machines. Each run has new fleets, so that the leftovers of a failed step disturb no other step.

test_agent=(python3 -I -S /usr/local/lib/machine-agent.py)

# Makes the fleet of a step, and sets `fleet`: need_fleet PREFIX [OPTION...].
need_fleet() {
  need_cluster
  upload 1 "${test_agent[-1]}" <"$root/cluster-tests/machines/machine-agent.py"
  fleet=$1-$BASHPID
  cli fleet create "$fleet" "${@:2}"
}

# Creates a small agent, and waits until the agent is ready: create_small AGENT RUNTIME ARGUMENT...
create_small() { cli agent create "$1" --runtime "$2" --request-memory 16M "${@:3}" >/dev/null; }

# Requires that exactly the named attempts succeed: reaches AGENT ATTEMPTS NAMES.
reaches() { says "^allowed: $3\$" cli agent send "$1" "$2" || die "$1 should reach only: $3"; }

restart_node() { on 1 'systemctl restart fleet-cluster && fleet-cluster node wait-ready'; }

# An agent reaches only the open port of another fleet, and binds no foreign port.
step_apart() {
  local fleet closed open chosen attempts
  need_fleet apart
  cli fleet create "$fleet-other"
  create_small "$fleet/server" exec --open-port 1 -- "${test_agent[@]}" listen
  create_small "$fleet/caller" command -- "${test_agent[@]}" reach
  create_small "$fleet-other/caller" command -- "${test_agent[@]}" reach
  await 60 "the server does not listen" says '^ports' cli agent logs "$fleet/server"
  read -r _ closed open chosen < <(cli agent logs "$fleet/server" --lines 1)
  attempts="closed connect tcp 127.0.0.1 $closed
    by-address connect tcp 192.0.2.1 $closed
    datagram connect udp 127.0.0.1 $closed
    chosen connect tcp 127.0.0.1 $chosen
    open connect tcp 127.0.0.1 $open
    foreign bind tcp 127.0.0.1 $((open + 1))
    free bind tcp 127.0.0.1 0"
  reaches "$fleet/caller" "$attempts" 'closed by-address datagram chosen open free'
  reaches "$fleet-other/caller" "$attempts" 'open free'
  restart_node
  reaches "$fleet-other/caller" "$attempts" 'open free'
  says 'Permission denied|No such file' cli agent exec -n "$fleet-other/caller" -- \
    ls "$(cli agent exec -n "$fleet/server" -- printenv HOME)" || die "an agent reads the HOME of another fleet"
  is_quiet_about 'fleets are not separated' || die "status doubts the separation"
  cli agent delete "$fleet"/{server,caller} "$fleet-other/caller"
}

# Each value of `network` holds, and the narrowest value leaves the route over TLS.
step_network() {
  local fleet network attempts="own connect tcp 127.0.0.1 PORT_BASE
    public connect tcp $public_address 443
    private connect tcp $private_address 443
    datagram connect udp $private_address 443
    mapped connect tcp ::ffff:$private_address 443
    node connect tcp 192.0.2.1 7400
    daemon connect tcp 127.0.0.1 7400"
  local call='exec 3<>/dev/tcp/127.0.0.1/7403
    printf "%s\r\n" "POST /models/main/chat/completions HTTP/1.0" "Authorization: Bearer $FLEET_KEY" \
      "Content-Type: application/json" "Content-Length: ${#0}" "" >&3; printf %s "$0" >&3; cat <&3'
  need_fleet network
  trust_provider 1
  on 1 ip route replace "$private_address" via "$public_address"
  cli secret set "$fleet/key" <<<"$provider_key"
  cli fleet update "$fleet" --route main:api=openai,url=https://api.openai.com/v1,secret=key
  for network in all internet local; do
    create_small "$fleet/$network" command --network $network --model main/gpt-6.1-terra -- "${test_agent[@]}" reach
  done
  reaches "$fleet/all" "$attempts" 'own public private datagram mapped node daemon'
  reaches "$fleet/internet" "$attempts" 'own public'
  reaches "$fleet/local" "$attempts" own
  # systemd rewrites the eBPF programs of its control groups when it reloads.
  on 1 systemctl daemon-reload
  restart_node
  reaches "$fleet/local" "$attempts" own
  says recorded cli agent exec -n "$fleet/local" -- bash -c "$call" \
    "{\"model\": \"gpt-6.1-terra\", \"stream\": true, \"messages\": [{\"role\": \"user\", \"content\": \"$fleet\"}]}" ||
    die "an agent with network local does not reach its route"
  provider_got "$fleet"
  cli agent delete "$fleet"/{all,internet,local}
}

# A dozer keeps running with its memory in encrypted swap, and its limit covers memory and swap together.
step_doze() {
  local fleet agent before
  need_fleet doze
  agent=$fleet/hoard
  add_swap 1
  await_cluster
  cli agent create "$agent" --runtime exec --idle doze --memory 150M --request-memory 100M \
    --request-resting-memory 16M -- "${test_agent[@]}" hoard
  create_small "$fleet/firm" exec --idle stay -- "${test_agent[@]}" hoard
  await 120 "$agent keeps its memory" says ' and [4-6][0-9](\.[0-9])?M in swap' cli agent get "$agent"
  await 60 "$agent does not doze" says 'rest +dozing' cli agent get "$agent"
  before=$(cli agent logs "$agent" --lines 1)
  await 30 "$agent stands still" has_new_line "$agent" "$before"
  says 'uses +[0-9.]+M of memory,' cli agent get "$fleet/firm" || die "an agent that stays has lost memory"
  has_encrypted_marker 1
  cli agent exec -n "$agent" -- touch read
  await 60 "$agent has not got its memory back" says '^intact' cli agent logs "$agent"
  cli agent exec -n "$agent" -- touch leak
  await 90 "$agent exceeds its limit with swap" says 'its memory limit is reached' cli agent get "$agent"
  cli agent delete "$agent" "$fleet/firm"
  remove_swap 1
  await_cluster
}

# A task takes a file, outlasts a restart of the daemon, and returns a result with a file.
step_task() {
  local fleet task
  need_fleet task
  create_small "$fleet/worker" command -- sh -c 'touch begun; until [ -e go ]; do sleep 1; done
    tr a-z A-Z <"$FLEET_TASK_DIR/in/order" >"$FLEET_TASK_DIR/out/loud"; sed -n "s/^shout/shouted/p"'
  task=$(on 1 "echo tea >order && fleet-cluster task submit $fleet/worker --file order shout")
  await 60 "the task does not begin" cli agent exec -n "$fleet/worker" -- test -e begun
  restart_node
  cli agent exec -n "$fleet/worker" -- touch go
  says '^shouted' on 1 fleet-cluster task wait "$task" --timeout 2m --save "$fleet" || die "the task has no result"
  [ "$(on 1 cat "$fleet/loud")" = TEA ] || die "the file of the result is wrong"
  cli agent delete "$fleet/worker"
}

# The distribution's restic restores one HOME, and then the cluster on a machine that has lost all data.
step_backup() {
  local fleet agent password
  need_fleet backup
  agent=$fleet/diary
  cli secret set "$fleet/word" <<<sesame
  create_small "$agent" command --secret word --secret-env WORD=word -- sh
  cli agent send "$agent" 'echo early >diary; echo written'
  on 1 "restic version && mkdir /srv/$fleet && fleet-cluster backup to /srv/$fleet --allow-own-disk >/dev/null"
  password=$(on 1 fleet-cluster backup code)
  cli agent send "$agent" 'echo late >diary; echo written'
  on 1 fleet-cluster backup restore "$agent"
  says '^early$' cli agent send "$agent" 'cat diary' || die "the HOME is not restored"
  need_blank_guests
  install_package 1
  printf '%s\n' "$password" n1 'done' |
    inside ssh -F "$work/ssh_config" n1 fleet-cluster restore --from "/srv/$fleet" --advertise 192.0.2.1
  take_context
  says '^early sesame$' cli agent send "$agent" 'echo $(cat diary) $WORD' || die "the HOME or the secret is lost"
  cli backup off
  cli agent delete "$agent"
  await_cluster
  touch "$work/has-cluster"
}

# An agent reaches a listed host through the node's proxy, and no host without the proxy.
step_allowed-hosts() {
  local fleet agent
  need_fleet hosts
  agent=$fleet/caller
  trust_provider 1
  on 1 "echo $public_address api.anthropic.com >>/etc/hosts"
  gets() { says "$2" cli agent exec -n "$agent" -- "${test_agent[@]}" post "https://$1/v1/audio/speech"; }
  create_small "$agent" command --allow-host api.openai.com -- "${test_agent[@]}" reach
  gets api.openai.com '^recorded$' || die "the agent does not reach its allowed host"
  gets api.anthropic.com 'failed: 403' || die "the proxy does not refuse another host"
  await 30 "the refused host is not shown" says 'refused +api.anthropic.com' cli agent get "$agent"
  on 1 systemctl daemon-reload
  restart_node
  reaches "$agent" "own connect tcp 127.0.0.1 PORT_BASE
    direct connect tcp $public_address 443
    names connect udp $public_address 53" own
  cli agent update "$agent" --allow-host api.anthropic.com --remove-host api.openai.com
  gets api.anthropic.com '^recorded$' || die "the agent does not reach the added host"
  gets api.openai.com 'failed: 403' || die "the removed host stays open"
  cli agent delete "$agent"
}

# The `setup` of a manifest installs the agent's program without root, and a failed setup brings that program back.
step_setup() {
  local fleet=setup-$BASHPID
  need_cluster
  apply_setup() {
    cat >"$work/setup.yaml" <<MANIFEST
fleets:
  $fleet:
    agents:
      tool:
        runtime: command
        command: [sh, -c, installed -u]
        wants: { memory_bytes: 16M }
        setup: $1
MANIFEST
    cli apply "$work/setup.yaml" --timeout $((300 * slow))s
  }
  apply_setup 'test $(id -u) != 0; install -D /usr/bin/id "$FLEET_SETUP_DIR/bin/installed"'
  says '^[0-9]+$' cli agent send "$fleet/tool" hello || die "the installed program does not answer"
  refuses 'NO LIBRARY' apply_setup 'echo no library | tr a-z A-Z; false'
  await 60 "the previous program does not answer" says '^[0-9]+$' cli agent send "$fleet/tool" hello
  cli agent delete "$fleet/tool"
}

# Starts the ACME authority Pebble, for which every name leads to n1: start_pebble FOLDER.
start_pebble() {
  need pebble pebble --no-install-recommends
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble -keyout "$1/key" -out "$1/pem" \
    -addext "subjectAltName=IP:$public_address" -addext basicConstraints=CA:FALSE 2>/dev/null
  cat >"$1/settings" <<SETTINGS
{"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000", "tlsPort": 443,
  "certificate": "$1/pem", "privateKey": "$1/key"}}
SETTINGS
  serve 8055 pebble-challtestsrv -defaultIPv4=192.0.2.1 -defaultIPv6= -http01= -https01= -tlsalpn01=
  serve 15000 env PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 PEBBLE_WFE_NONCEREJECT=0 \
    pebble -config "$1/settings" -dnsserver 127.0.0.1:8053
  fetch --cacert "$1/pem" "https://$public_address:15000/roots/0" >"$1/root"
  catch_up_clock
}

# The daemon's unit gets and renews a certificate, and serves the page on port 443, also after a power cut.
step_domain() {
  local folder token first renewed
  need_cluster
  folder=$(mktemp -d "$work/pebble.XXX")
  start_pebble "$folder"
  visit() { fetch --cacert "$folder/root" --resolve bots.test:443:192.0.2.1 "https://bots.test$1" "${@:2}"; }
  certificate() { visit / --output /dev/null --write-out '%{certs}'; }
  # shellcheck disable=SC2317
  shows_agents() { says fleets/f/agents/ visit /data/fleet/fleets/f --cookie "__Host-fleet=$token" --max-time 10; }
  cli domain set bots.test --acme "https://$public_address:14000/dir" --ca "$folder/pem"
  token=$(cli access grant "owner-$BASHPID" --role owner --fleet f --token)
  await 60 "the page does not show the fleet" shows_agents
  refuses 401 visit /data/fleet/fleets/f
  first=$(certificate)
  cli domain renew
  renewed=$(certificate)
  [ "$renewed" != "$first" ] || die "the node still serves its first certificate"
  cut_power 1
  boot 1
  await 120 "the page is not back after a power cut" shows_agents
  [ "$(certificate)" = "$renewed" ] || die "the node has lost its certificate"
  cli domain clear
  await_cluster
}

# Makes an agent's node sick, requires that the agent leaves with its file, and repairs the node.
#
# falls_sick AGENT CONDITION FAULT REPAIR
falls_sick() {
  local guest
  guest=$(guest_of "$1")
  say "n$guest gets the condition $2"
  cli agent send "$1" "echo $2 >diary; echo written"
  on "$guest" "$3"
  await 120 "status does not name n$guest" says "n$guest.*NODE_SICK" cli status
  says "$2" cli node get "n$guest" || die "n$guest lacks the condition $2"
  await 120 "$1 has not left n$guest" says "^$1 +ready +n[^$guest]" cli agent list
  says "^$2\$" cli agent send "$1" 'cat diary' || die "$1 has lost its file"
  on "$guest" "$4"
  await 120 "n$guest stays sick after its repair" is_quiet_about NODE_SICK
}

step_sick() {
  local fleet
  need_fleet sick
  on_all trust_provider
  cli secret set "$fleet/key" <<<"$provider_key"
  cli fleet update "$fleet" --route main:api=openai,url=https://api.openai.com/v1,secret=key
  create_small "$fleet/diary" command --model main/gpt-6.1-terra -- sh
  falls_sick "$fleet/diary" provider-unreachable "nft 'add table inet test;
    add chain inet test out { type filter hook output priority 0; }; add rule inet test out tcp dport 443 drop'" \
    'nft delete table inet test'
  falls_sick "$fleet/diary" disk-full 'fallocate -l $(($(df -m --output=avail / | tail -n 1) - 20))M /var/log/flood' \
    'rm /var/log/flood'
  cli agent delete "$fleet/diary"
  await_cluster
}
