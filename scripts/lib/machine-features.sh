# shellcheck shell=bash disable=SC2154,SC2016
# The steps of scripts/test-machine for features that depend on the kernel, on systemd or on restic.
#
# The steps use one guest. Each run has new fleets, so that the leftovers of a failed step disturb no other step.

test_agent=(python3 -I -S /usr/local/lib/machine-agent.py)

# Makes the fleet of a step, and sets `fleet`: need_fleet PREFIX [OPTION...].
need_fleet() {
  need_cluster
  upload 1 "${test_agent[-1]}" <"$root/scripts/lib/machine-agent.py"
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
  is_quiet_about 'fleets are not separated|FLEETS_NOT_SEPARATED' || die "status doubts the separation"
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
    create_small "$fleet/$network" command --network $network --model main/gpt-5 -- "${test_agent[@]}" reach
  done
  reaches "$fleet/all" "$attempts" 'own public private datagram mapped node daemon'
  reaches "$fleet/internet" "$attempts" 'own public'
  reaches "$fleet/local" "$attempts" own
  # systemd rewrites the eBPF programs of its control groups when it reloads.
  on 1 systemctl daemon-reload
  restart_node
  reaches "$fleet/local" "$attempts" own
  says recorded cli agent exec -n "$fleet/local" -- bash -c "$call" \
    "{\"model\": \"gpt-5\", \"stream\": true, \"messages\": [{\"role\": \"user\", \"content\": \"$fleet\"}]}" ||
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
  on 1 "restic version && mkdir /srv/$fleet && fleet-cluster backup to /srv/$fleet >/dev/null"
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
