# Takes a Git repository, and gives a patch that applies, with reviews by three other programs and models.
#
# Needs Git and the programs on the nodes, the addresses and models of your providers below, and their keys:
#   scripts/install --openclaw --runtime claude-code --runtime gemini-cli --runtime qwen-code --runtime kilo
#   fleet-cluster secret set dev/anthropic < anthropic-key.txt    # the same for dev/gemini and dev/openai
#
# Then, in your repository:
#   work=$(mktemp -d)
#   git bundle create "$work/repo.bundle" HEAD
#   ask() { fleet-cluster task submit --clean-workspace --file "$work/repo.bundle" "$@"; }
#   clone='Run `git clone "$FLEET_TASK_DIR/in/repo.bundle" repo && git -C repo tag base`.'
#   save='Run `git -C repo add -A && git -C repo diff --cached --binary base >"$FLEET_TASK_DIR/out/change.patch"`.'
#   job=$(ask dev/coder --title "Parse dates" "$clone Write a parser for dates. $save")
#   for reviewer in gemini qwen kilo; do
#     ask "dev/$reviewer" --after "$job" --wait "$clone Review change.patch."
#   done
#   ask dev/check --after "$job" --attempts 1 --wait check >"$work/change.patch" && git apply "$work/change.patch"
#
# For work without a repository, ask the lead: fleet-cluster task submit dev/lead --wait "Have the coder write a parser."
fleets:
  dev:
    # The agents of this fleet may give tasks to each other.
    callers: [dev]
    models:
      anthropic: { api: anthropic, url: "https://anthropic.example.com", secret: anthropic }
      gemini: { api: gemini, url: "https://gemini.example.com", secret: gemini }
      openai: { api: openai, url: "https://openai.example.com/v1", secret: openai }
    tokens_per_day: 20000000
    agents:
      lead:
        runtime: openclaw
        model: openai/large
        description: plans jobs and hands them out
        # OpenClaw would otherwise show the tools of MCP servers only to a model that searches for them.
        config: { tools: { toolSearch: false } }
      coder: { runtime: claude-code, model: anthropic/large, description: writes patches }
      gemini: { runtime: gemini-cli, model: gemini/large, description: reviews the design of patches }
      qwen: { runtime: qwen-code, model: openai/large, description: reviews the tests of patches }
      kilo: { runtime: kilo, model: openai/large, description: reviews the security of patches }
      # A model may write any text into its patch, so a script has the last word.
      check:
        runtime: command
        description: prints change.patch of the earlier task, or fails if the patch does not apply to repo.bundle
        command:
          - /bin/sh
          - -ec
          - |
            patch=$FLEET_TASK_DIR/after/1/out/change.patch
            git clone --quiet "$FLEET_TASK_DIR/in/repo.bundle" repo
            git -C repo apply --check "$patch"
            cat "$patch"
