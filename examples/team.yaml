# One gateway with a team of twelve agents inside. Each has a workspace, a memory and conversations of its own.
#
# The folder `team` beside this file has the role of each member, as the SOUL.md of its workspace.
#
# The team shares one process, and therefore moves and restarts together. To talk to one of them:
#   fleet-cluster agent send team/gateway --to steward "what is there to do?"
fleets:
  team:
    config:
      models:
        mode: replace
        providers:
          mine:
            baseUrl: https://models.example.com/v1
            apiKey: none
            api: openai-completions
            models: [{ id: large, name: Large }]
      agents:
        defaults: { model: { primary: mine/large } }
        entries:
          steward: { default: true, workspace: ~/team/steward }
          planner: { workspace: ~/team/planner }
          scout: { workspace: ~/team/scout }
          analyst: { workspace: ~/team/analyst }
          builder: { workspace: ~/team/builder }
          tester: { workspace: ~/team/tester }
          reviewer: { workspace: ~/team/reviewer }
          writer: { workspace: ~/team/writer }
          editor: { workspace: ~/team/editor }
          translator: { workspace: ~/team/translator }
          archivist: { workspace: ~/team/archivist }
          guardian: { workspace: ~/team/guardian }
      # No member runs commands or reads files outside its workspace.
      tools:
        profile: coding
        deny: ["group:runtime", gateway]
        fs: { workspaceOnly: true }
    agents:
      gateway:
        runtime: openclaw
        files:
          team: { from: team }
