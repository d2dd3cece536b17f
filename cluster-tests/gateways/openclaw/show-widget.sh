#!/bin/sh
# Runs beside a gateway. Stores a document of the canvas, and shows it in the main chat, as the tool
# show_widget does. The document's script greets the control page.
set -eu
folder=$HOME/.openclaw/canvas/documents/menu
mkdir -p "$folder"
echo '<p>soup</p><script>setInterval(() => top.postMessage("soup", "*"), 500)</script>' >"$folder/index.html"
echo '{"id": "menu", "localEntrypoint": "index.html", "cspSandbox": "scripts"}' >"$folder/manifest.json"
call() { openclaw gateway call "$1" --timeout 120000 --params "$2"; }
call sessions.create '{"key": "agent:main:main"}'
call chat.inject '{"sessionKey": "agent:main:main", "message": "[embed ref=\"menu\" title=\"Menu\" /]"}'
