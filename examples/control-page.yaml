# An OpenClaw gateway whose control page and canvas are at https://claw.example.com.
#
# Needs a domain (`fleet-cluster domain set`), both names in the DNS, and the key of the model's provider:
#   fleet-cluster secret set home/model < model-key.txt
#
# docs/guides/websites.md has the steps for the login.
fleets:
  home:
    models:
      main: { api: openai, url: "https://models.example.com/v1", secret: model }
    agents:
      claw:
        runtime: openclaw
        model: main/large
        # The control page shows widgets in a frame with an origin of its own, from the gateway's port 1.
        host_names: { claw.example.com: 0, widgets.example.com: 1 }
        config:
          mcp: { apps: { sandboxOrigin: "https://widgets.example.com" } }
          gateway:
            # The node passes requests on from loopback. Without this key, OpenClaw refuses them.
            trustedProxies: [127.0.0.1]
            publicOrigin: https://claw.example.com
            controlUi: { allowedOrigins: ["https://claw.example.com"] }
            # OpenClaw would log in to a caller's private address by SSH, and approve the device if that works.
            nodes: { pairing: { sshVerify: false } }
