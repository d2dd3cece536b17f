# The app of a bot at Slack, for "Create New App > From a manifest"; see docs/guides/channels.md.
display_information:
  name: Cafe
features:
  bot_user:
    display_name: cafe
  # Without this tab, nobody can write to the bot.
  app_home:
    messages_tab_enabled: true
    messages_tab_read_only_enabled: false
oauth_config:
  scopes:
    bot:
      - chat:write          # answers
      - im:history          # direct messages
      - im:read             # OpenClaw finds a guest's direct chat
      - im:write            # OpenClaw opens that chat for files and reminders
      - users:read          # the names of guests in OpenClaw
      - app_mentions:read   # mentions in channels
      - channels:history    # the thread around a mention
      - files:read          # the files of guests
      - files:write         # the files of the bot
      - reactions:write     # the sign that the bot works on a message
settings:
  # For a bot with `app_token`, write true, and remove `request_url`.
  socket_mode_enabled: false
  event_subscriptions:
    request_url: https://bots.example.com/a/cafe/host/slack
    bot_events: [message.im, app_mention]
