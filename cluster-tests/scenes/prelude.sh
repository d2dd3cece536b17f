# shellcheck shell=bash
# Runs before each step, in a folder to which agents can write.
set -euo pipefail
export FLEET_CLUSTER_FIRST_TRIAL=0

fleet() { fleet-cluster "$@"; }

# Runs a command that tries new agents for as long as it does for users.
with_trial() { env -u FLEET_CLUSTER_FIRST_TRIAL fleet-cluster "$@"; }

# Repeats a command until it succeeds.
await() { until "$@" >/dev/null 2>&1; do sleep 0.3; done; }

# Calls the public listener with the token in the file `token`.
call() {
  curl -sSN --noproxy '*' --cacert certificate.pem -H "Authorization: Bearer $(cat token)" \
    "https://10.87.0.1:8443/v1/$1" "${@:2}"
}

# Prints the body and the status of a call.
http() { call "$@" -w '\n%{http_code}\n'; }

# Prints a chat for an agent with one message. A third argument has further fields.
chat() {
  jq -nc --arg model "$1" --arg text "$2" \
    "{\$model, messages: [{role: \"user\", content: \$text}], ${3:-}}"
}

# Calls the route `main` as an agent, and prints the body and the status.
model() {
  # shellcheck disable=SC2016 # The agent's shell has these variables.
  fleet agent exec -n "$1" -- sh -c 'curl -sSN --noproxy "*" -w "\n%{http_code}\n" -d "$2" \
    -H "Authorization: Bearer $FLEET_KEY" -H "content-type: application/json" \
    "$FLEET_URL/models/main/$1"' sh "$2" "$3"
}
