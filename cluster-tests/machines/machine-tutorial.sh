# shellcheck shell=bash disable=SC2154
# The step of cluster-tests/machines/run that follows docs/tutorial.md, with stand-ins for Telegram and the model.

stand_ins=http://$public_address:8086
telegram_token=1000:token-of-the-test

# Prints each command and each message of the tutorial as a line. The shown output follows its command, after tabs.
tutorial_lines() {
  awk '/^```/ { in_block = !in_block; next }
    in_block { printf "%s%s", (/^(n[1-3]#|You:|Bot:) / ? "\n" : "\t"), $0 }' "$root/docs/tutorial.md" | grep .
}

# Makes the lines of a screen comparable, by hiding ages and the widths of columns.
masked() { tr -d '\r' | sed -E 's/\x1b\[[0-9;?]*[a-zA-Z]//g; s/[0-9.]+ (ms|s|min)\b/AGE/g; s/ +/ /g; s/^ | $//g'; }

# Succeeds if the last command has printed these lines, in which `…` stands for any text: screen_has LINE...
screen_has() {
  local line pattern
  for line in "$@"; do
    pattern=$(masked <<<"$line" | sed 's/[[\.*^$]/\\&/g; s/…/.*/g')
    grep -q -x -- "$pattern" < <(masked <"$work/screen") || { cat "$work/screen" && echo "missing: $line" && return 1; }
  done
}

# Runs a command at a terminal, and saves the screen: at_terminal N COMMAND.
at_terminal() {
  inside ssh -tt -F "$work/ssh_config" "n$1" \
    "stty sane cols 200; cd /root/tutorial; export FLEET_CLUSTER_TELEGRAM_SERVER=$stand_ins; $2" >"$work/screen"
}

# Ignores the exit code, because `status` fails when it names a problem: prints N COMMAND LINE...
prints() {
  at_terminal "$1" "$2" </dev/null || true
  screen_has "${@:3}"
}

# Prints the answer to each question among these lines, once the screen shows the question.
answer_questions() {
  local line
  for line in "$@"; do
    [[ $line == *'):'* ]] || continue
    # Ctrl-C ends a command that waits at another question.
    (await 120 "nobody asks '$line'" grep -q -F "${line%%):*}):" "$work/screen") || { printf '\3' && return 1; }
    case $line in
      Provider*) echo "${line#*): }=$stand_ins/v1" ;;
      API*) echo "$provider_key" ;;
      Telegram*) echo "$telegram_token" ;;
      *) echo "${line#*): }" ;;
    esac
  done
}

# Types a command, and compares its output: follow_command N COMMAND SHOWN_LINE...
follow_command() {
  local guest=$1 command=$2
  shift 2
  : >"$work/screen"
  case $command in
    'apt install '*) on "$guest" "cd /mnt/nanobot && echo y | $command" >"$work/screen" ;;
    'echo … | fleet-cluster join '*) at_terminal "$guest" "$(cat "$work/join-line")" </dev/null ;;
    'fleet-cluster status' | 'fleet-cluster '*' list') await 120 "the output differs" prints "$guest" "$command" "$@" ;;
    poweroff*)
      on "$guest" "$command" &
      await 30 "n$guest did not go off" is_off "$guest"
      disconnect "$guest"
      ;;
    *) answer_questions "$@" | at_terminal "$guest" "$command" ;;
  esac || die "'$command' failed on n$guest: $(cat "$work/screen")"
  sed -i "s|=$stand_ins/v1||" "$work/screen"
  screen_has "$@" || die "the output of '$command' differs from the tutorial"
  [[ $command != *'token create'* ]] || grep '^echo ' "$work/screen" | tr -d '\r' >"$work/join-line"
}

write_to_bot() { fetch --get --data from=42 --data-urlencode "text=$1" "$stand_ins/write" >/dev/null; }

count_answers() { fetch "$stand_ins/texts" | { grep -o -F "42: $1" || true; } | wc -l; }

# Succeeds if the bot has sent a text once more: has_answered TEXT EARLIER_COUNT.
has_answered() { [ "$(count_answers "$1")" -gt "$2" ]; }

make_empty_folder() { on "$1" 'rm -rf /root/tutorial && mkdir /root/tutorial'; }

# Follows the output of `tutorial_lines` on standard input.
follow_tutorial() {
  local lines line parts
  mapfile -t lines
  [[ ${lines[*]} == *'# fleet-cluster setup'*'Bot: '* ]] || die "the tutorial has no setup, or no answer of the bot"
  need nodejs node
  serve 8086 node "$root/cluster-tests/agents/first-bot.mjs" "$public_address" 8086 "$provider_key" "$telegram_token"
  on_all make_empty_folder
  for line in "${lines[@]}"; do
    IFS=$'\t' read -r -a parts <<<"$line"
    say "${parts[0]}"
    case $line in
      You:*) write_to_bot "${line#* }" ;;
      Bot:*) await 180 "the bot has not answered" has_answered "${line#* }" 0 ;;
      n[1-3]#*) follow_command "${line:1:1}" "${parts[0]#* }" "${parts[@]:1}" ;;
      *) die "the tutorial has a block that this test would skip: $line" ;;
    esac
  done
}

# The tutorial works as written, and its bot also remembers the conversation after a power cut of all machines.
#
# The machines get only nanobot, because three emulated machines are too slow for OpenClaw.
step_tutorial() {
  local before
  need_blank_guests
  follow_tutorial < <(tutorial_lines)
  say "all machines lose their power"
  on_all cut_power
  on_all boot
  on_all set_clock
  take_context
  before=$(count_answers 'Your name is Ada.')
  write_to_bot 'What is my name?'
  await 180 "the bot has not remembered the name" has_answered 'Your name is Ada.' "$before"
}
