#!/bin/bash
# Steps of task_commands.rs with pipes and files. The agents f/sh-1 and f/sh-2 run their prompts.
# shellcheck disable=SC2016 # The agent's shell expands the variables in prompts.
task() { fleet-cluster task "$@"; }
viewer() { fleet-cluster --context "$VIEWER" task "$@"; }
# Usage: exits CODE WORDS COMMAND...
exits() {
    local -i code=0
    (set +x && "${@:3}") >said 2>&1 || code=$?
    if ((code != $1)) || ! grep -qF -- "$2" said; then
        head -c 3000 said >&2
        return 1
    fi
}
tool() {
    local hello='{"protocolVersion":"2025-06-18","capabilities":{},"clientInfo":{"name":"t","version":"1"}}'
    coproc fleet-cluster mcp
    printf '{"jsonrpc":"2.0",%s}\n' '"id":1,"method":"initialize","params":'"$hello" '"method":"notifications/initialized"' \
        '"id":2,"method":"tools/call","params":{"name":"'"$1"'","arguments":'"$2}" >&"${COPROC[1]}"
    head -n 2 <&"${COPROC[0]}"
}

# Results are exact in pipes, whole in JSON, and harmless on a terminal.
brief=$(task submit f/sh-1 --keep-result 1s 'seq 30000')
echo 'seq 30000' >prompt
long=$(task submit f/sh-1 --file prompt)
task wait "$long" | cmp - <(seq 30000)
exits 0 '\n30000\n"' task wait "$long" -o json
exits 0 'not whole here' task get "$long"
binary=$(task submit f/sh-1 --title 'Odd bytes' --priority -3 'printf "\351\0\033[2J"')
task wait "$binary" | cmp - <(printf '\351\0\033[2J')
exits 0 '"resultInexact": true' task wait "$binary" -o json
task wait "$binary" --print text | cmp - <(printf '\357\277\275%s\n' '\u0000\u001b[2J')
task wait "$binary" --print bytes | cmp - <(printf '\351\0\033[2J')
exits 0 '"resultCut": true' task get "$binary" -o json
exits 0 '\u001b[2J' script -qec "fleet-cluster task wait $binary" /dev/null
exits 1 'No space' sh -c "fleet-cluster task wait $binary >/dev/full"
exits 0 'priority     -3' task get "$binary"

# Viewers see stated titles, and nothing of a prompt.
exits 0 'seq 30000' task list
exits 0 'Odd bytes' viewer list
[[ $(viewer list -o json && viewer get "$long" -o json) != *'seq 3'* ]]
exits 0 hidden viewer wait "$long"
viewer wait "$long" --no-result
exits 1 'at most 200' task submit f/sh-1 --title "$(seq 99)" true

# Files and folders return as they were sent.
mkdir -p 'data/a b'
head -c 700000 /dev/urandom >'data/a b/é'
touch data/empty
copy='cp -r "$FLEET_TASK_DIR"/in/* "$FLEET_TASK_DIR/out"'
files=$(task submit f/sh-1 --file data/ --file prompt "$copy")
exits 0 'has 3 files' task wait "$files"
task wait "$files" --save back
rm back/data/empty
exits 0 'saved 3 files' task wait "$files" --save back
diff -r data back/data
exits 2 'expected a folder' task submit f/sh-1 --wait --save prompt true
echo false | exits 0 'standard input is not read' task submit f/sh-1 --file prompt --wait
rm -r back/data
echo mine >back/prompt
exits 1 --overwrite task wait "$files" --save back
[[ $(ls -A back) == prompt && $(<back/prompt) == mine ]]
ln -s ../data back/data
exits 1 'in the way' task wait "$files" --save back --overwrite
exits 1 'symbolic link' task submit f/sh-1 --file back true
rm back/data
task wait "$files" --save back --overwrite
cmp prompt back/prompt
exits 1 'has the name prompt' task submit f/sh-1 --file prompt --file back/prompt true
task submit --each f --file prompt --wait --save all - <<<"$copy"
cmp all/sh-1/prompt all/sh-2/prompt
truncate -s 101M huge
exits 1 TASK_FILES_TOO_LARGE task submit f/sh-1 --file huge true

# A model reads files, and hears of bytes that it cannot read.
exits 0 'data/empty' tool get_task '{"task":"'"$files"'"}'
exits 0 'seq 30000' tool get_task '{"task":"'"$files"'","file":"prompt"}'
exits 0 'NOT shown' tool get_task '{"task":"'"$binary"'"}'
exits 0 'seq 30000' tool ask '{"agent":"f/sh-2","after":"'"$files"'","text":"exec cat $FLEET_TASK_DIR/after/1/out/prompt"}'

failed=$(task submit f/sh-1 'exec sleep infinity')
next=$(task submit f/sh-2 --after "$failed" true)
exits 0 "waits for task $failed" task get "$next"
task cancel "$failed"
exits 1 --chain task wait "$next"
while task wait "$brief" >/dev/null; do sleep 0.2; done
exits 4 RESULT_GONE task wait "$brief"
