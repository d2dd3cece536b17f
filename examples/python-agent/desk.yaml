# Your own Python program as an agent; see docs/guides/own-agent.md.
#
# Needs the package python3-venv on the nodes, and the provider's key:
#   fleet-cluster secret set desk/provider < key.txt
fleets:
  desk:
    models:
      main: {api: openai, url: "https://api.openai.com/v1", secret: provider}
    agents:
      helper:
        runtime: command
        model: main/gpt-6.1-terra
        files:
          app: {from: app, gitignored: skip}
        build:
          inputs: [app/requirements.txt]
          command: |
            python3 -m venv "$FLEET_BUILD_DIR"
            pip install --quiet --requirement app/requirements.txt
        setup: |
          cd app
          python -m compileall -fq .
          python -c 'import helper'
        command: [python, app/helper.py]
