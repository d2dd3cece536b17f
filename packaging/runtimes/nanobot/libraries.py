"""Prints the libraries that channels need: libraries.py WHEEL CHANNEL...

nanobot would otherwise download them while it runs. Its manifests are parsed and not imported,
because none of nanobot's own libraries is installed yet.
"""

import ast
import sys
import zipfile

for channel in sys.argv[2:]:
    manifest = zipfile.Path(sys.argv[1], f"nanobot/channels/{channel}/manifest.py")
    # `accept` reports a channel that is missing.
    for node in ast.walk(ast.parse(manifest.read_bytes() if manifest.exists() else "")):
        if isinstance(node, ast.keyword) and node.arg == "dependencies":
            libraries: list[str] = ast.literal_eval(node.value)
            print(*(it for it in libraries if "== 'win32'" not in it), sep="\n")
