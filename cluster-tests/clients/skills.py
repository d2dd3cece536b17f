"""Tests `skill pin` and `skill search` against real Git and a stand-in for ClawHub, on loopback.

ClawHub's own client must install the same files from the stand-in, which shows that the stand-in
speaks ClawHub's API. Usage: python3 skills.py [TEST]..., with the programs in $FLEET_BIN_DIR.
"""

import hashlib
import io
import json
import os
import struct
import subprocess
import tempfile
import threading
import unittest
import warnings
import zipfile
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

PROGRAM: Path = Path(os.environ["FLEET_BIN_DIR"]) / "fleet-cluster"
INSTALLER: Path = Path(__file__).parent.parent / "tools/install-model-tool"
COMMIT: str = "ab" * 20
SKILL: dict[str, bytes] = {
    "SKILL.md": b"---\r\nname: menu\r\ndescription: Our drinks\r\n---\r\nTea\r\n",
    "Zeta.md": b"",
    "a-b.txt": b"\xff\x00",
    "a/café list.md": b"Tea costs 2 euros.\n" * 1000,
}


def digest(files: dict[str, bytes], executable: str = "") -> str:
    """Computes the digest as the manual defines it."""
    lines: list[str] = [
        f"{755 if path == executable else 644} {hashlib.sha256(files[path]).hexdigest()} {path}\n"
        for path in sorted(files, key=str.encode)
    ]
    return hashlib.sha256("".join(lines).encode()).hexdigest()


def zipped(entries: list[tuple[str | zipfile.ZipInfo, bytes]]) -> bytes:
    buffer: io.BytesIO = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive, warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for name, content in entries:
            archive.writestr(name, content)
    return buffer.getvalue()


def with_size(archive: bytes, size: int) -> bytes:
    """Makes both headers of an archive's only file state another unpacked size."""
    changed: bytearray = bytearray(archive)
    struct.pack_into("<I", changed, 22, size)
    struct.pack_into("<I", changed, archive.rindex(b"PK\x01\x02") + 24, size)
    return bytes(changed)


class Handler(BaseHTTPRequestHandler):
    """Serves the repositories below `server.root`, and the skill cafe/menu of ClawHub."""

    def log_message(self, *_: object) -> None:
        pass

    def send(self, body: bytes | dict, status: int = 200, **headers: str) -> None:
        if isinstance(body, dict):
            headers["Content-Type"] = "application/json"
            body = json.dumps(body).encode()
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        url = urlsplit(self.path)
        variables: dict[str, str] = {
            "PATH": os.environ["PATH"],
            "GIT_PROJECT_ROOT": str(self.server.root),
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "REQUEST_METHOD": self.command,
            "PATH_INFO": url.path,
            "QUERY_STRING": url.query,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
        }
        sent: bytes = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        command: list[str] = ["git", "http-backend"]
        answer = subprocess.run(
            command, check=False, input=sent, env=variables, capture_output=True
        )
        head, body = answer.stdout.split(b"\r\n\r\n", 1)
        headers: dict[str, str] = dict(it.split(": ", 1) for it in head.decode().split("\r\n"))
        self.send(body, int(headers.pop("Status", "200")[:3]), **headers)

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        query: dict[str, str] = dict(parse_qsl(url.query))
        hub = self.server
        version: dict = {"version": "1.2.0", "createdAt": 1, "changelog": ""}
        names: dict = {"slug": "menu", "displayName": "Menu"}
        github: dict = {"repo": "cafe/all", "path": "menu", "commit": COMMIT, "contentHash": "0"}
        if ".git/" in url.path:
            self.do_POST()
        elif url.path == "/api/v1/search":
            found: dict = {**names, "ownerHandle": "cafe", "version": "1.2.0", "score": 1}
            self.send({"results": [{**found, "summary": f"\x1b[2J{query['q']}\nand more"}]})
        elif url.path == "/zipball":
            self.send(b"", 302, Location=f"/cafe/all/zip/{COMMIT}")
        elif url.path == f"/cafe/all/zip/{COMMIT}":
            self.send(hub.archive)
        elif query.get("ownerHandle") != "cafe":
            self.send(b"Skill not found", 404)
        elif url.path == "/api/v1/skills/menu":
            self.send({
                "skill": {**names, "tags": {}, "stats": {}, "createdAt": 1, "updatedAt": 1},
                "latestVersion": None if hub.archive_url else version,
                "owner": {"handle": "cafe"},
                "moderation": {"isSuspicious": False, "isMalwareBlocked": False, **hub.moderation},
            })
        elif url.path == "/api/v1/skills/menu/versions/1.0.0":
            self.send({"version": {**version, "version": "1.0.0", "security": hub.older_scan}})
        elif url.path == "/api/v1/skills/menu/install":
            github["sourceUrl"] = hub.archive_url
            self.send({"ok": True, "slug": "menu", "installKind": "github", "github": github})
        elif url.path == "/api/v1/download" and hub.archive_url:
            self.send({"sourceRef": "public-github", **github, "archiveUrl": hub.archive_url})
        elif url.path == "/api/v1/download" and query.get("version") in ("1.0.0", "1.2.0"):
            self.send(hub.archive)
        else:
            self.send(b"Version not found", 404)


class Skills(unittest.TestCase):
    def setUp(self) -> None:
        self.root: Path = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.hub = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        self.hub.root = self.root
        self.hub.archive = zipped(list(SKILL.items()))
        self.hub.archive_url = ""
        self.hub.moderation = {"verdict": "clean"}
        threading.Thread(target=self.hub.serve_forever, args=[0.01]).start()
        self.addCleanup(self.hub.shutdown)
        self.url: str = f"http://127.0.0.1:{self.hub.server_port}"
        # Each address that the two clients know leads to the stand-in.
        self.variables: dict[str, str] = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.root),
            "CLAWHUB_REGISTRY": self.url,
            "CLAWHUB_SITE": self.url,
            "CLAWHUB_GITHUB_CODELOAD_BASE_URL": self.url,
            "CLAWHUB_DISABLE_TELEMETRY": "1",
        }

    def call(self, *command: str | Path, fails: bool = False) -> subprocess.CompletedProcess:
        done = subprocess.run(
            command, check=False, env=self.variables, cwd=self.root, capture_output=True, text=True
        )
        self.assertEqual(done.returncode != 0, fails, done)
        return done

    def pin(self, *arguments: str) -> str:
        return self.call(PROGRAM, "skill", "pin", *arguments).stdout

    def assert_refused(self, expected: str, *arguments: str) -> None:
        done = self.call(PROGRAM, "skill", "pin", *arguments, fails=True)
        self.assertIn(expected, done.stderr)
        self.assertEqual((done.returncode, done.stdout), (1, ""))

    def git(self, *arguments: str) -> str:
        author: list[str] = ["-c", "user.name=test", "-c", "user.email=test@example.invalid"]
        return self.call("git", "-C", "all.git", *author, *arguments).stdout.strip()

    def commit(self, files: dict[str, bytes]) -> str:
        for path, content in files.items():
            file: Path = self.root / "all.git/skills/menu" / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
            file.chmod(0o755 if path == "run.sh" else 0o644)
        self.git("init", "--initial-branch=main")
        self.git("add", ".")
        self.git("commit", "--message=skill")
        return self.git("rev-parse", "HEAD")

    def installed_by_clawhub(self) -> dict[str, bytes]:
        tool: str = subprocess.check_output([INSTALLER, "clawhub"], text=True).strip()
        self.call(f"{tool}/node_modules/.bin/clawhub", "--no-input", "install", "cafe/menu")
        folder: Path = self.root / "skills/@cafe/menu"
        # The client notes the origin of the skill in `.clawhub`.
        files = (it for it in folder.rglob("*") if it.is_file() and it.parent.name != ".clawhub")
        return {str(it.relative_to(folder)): it.read_bytes() for it in files}

    def test_git_gives_the_files_of_a_commit_whatever_its_attributes_say(self) -> None:
        files: dict[str, bytes] = {**SKILL, "run.sh": b"date\n"}
        files[".gitattributes"] = b"*.sh eol=crlf\n*.txt export-ignore\n"
        first: str = self.commit(files)
        self.git("tag", "--annotate", "--message=first", "v1")
        second: str = self.commit({"Zeta.md": b"new"})
        source: list[str] = [f"{self.url}/all.git", "--path", "skills/menu/"]
        entry: str = (
            f'"menu": {{git: "{source[0]}", path: "skills/menu", commit: "{first}", '
            f'sha256: "{digest(files, "run.sh")}"}}\n'
        )
        for revision in [first, "v1"]:
            self.assertEqual(self.pin(*source, "--at", revision), entry)
        self.assertIn(second, self.pin(*source))

    def test_git_refuses_what_is_no_plain_folder_of_a_skill(self) -> None:
        first: str = self.commit(SKILL)
        url: str = f"{self.url}/all.git"
        source: list[str] = [url, "--path", "skills/menu"]
        self.assert_refused("has no SKILL.md", url)
        self.assert_refused('the folder "none"', url, "--path", "none")
        self.assert_refused("fetching none from", *source, "--at", "none")
        blob: str = self.git("rev-parse", "HEAD:skills/menu/SKILL.md")
        for entry in [f"120000,{blob}", f"160000,{first}"]:
            self.git("update-index", "--add", "--cacheinfo", f"{entry},skills/menu/odd")
            self.git("commit", "--message=odd")
            self.assert_refused("link or submodule odd", *source)
        self.commit({"large": bytes(9 << 20)})
        self.assert_refused("choose a smaller skill", *source)

    def test_clawhub_installs_the_same_files_from_an_archive(self) -> None:
        self.assertEqual(self.installed_by_clawhub(), SKILL)
        entry: str = f'{{clawhub: "cafe/menu", version: "1.2.0", sha256: "{digest(SKILL)}"}}'
        done = self.call(PROGRAM, "skill", "pin", "@cafe/menu")
        self.assertEqual(done.stdout, f'"menu": {entry}\n')
        self.assertRegex(done.stderr, r"(?s)19000 +a/café list.md.*verdict: clean")

    def test_clawhub_installs_the_same_files_from_github(self) -> None:
        entries: list = [(f"all-{COMMIT}/menu/{path}", it) for path, it in SKILL.items()]
        entries += [(f"all-{COMMIT}/menu/", b""), (f"all-{COMMIT}/menu2/other", bytes(9 << 20))]
        self.hub.archive = zipped(entries)
        self.hub.archive_url = f"{self.url}/zipball"
        self.assertEqual(self.installed_by_clawhub(), SKILL)
        self.assertIn(f'commit: "{COMMIT}", sha256: "{digest(SKILL)}"', self.pin("cafe/menu"))
        self.assert_refused("only at commit", "cafe/menu", "--at", "1.2.0")
        self.hub.archive_url = f"http://localhost:{self.hub.server_port}/zipball"
        self.assert_refused("no HTTPS address", "cafe/menu")

    def test_the_verdict_and_the_refusals_of_clawhub_reach_the_user(self) -> None:
        self.assert_refused("404 Not Found: Skill not found", "bar/menu")
        self.assert_refused("Version not found", "cafe/menu", "--at", "9.0.0")
        self.hub.moderation = {"isSuspicious": True}
        self.assertIn("warning", self.call(PROGRAM, "skill", "pin", "cafe/menu").stderr)
        self.hub.moderation = {"isMalwareBlocked": True}
        self.assert_refused("blocked cafe/menu", "cafe/menu")

    def test_an_older_version_has_its_own_verdict(self) -> None:
        for scan, verdict in [({"status": "suspicious"}, "suspicious"), (None, "none")]:
            self.hub.older_scan = scan
            done = self.call(PROGRAM, "skill", "pin", "cafe/menu", "--at", "1.0.0")
            self.assertIn(f"verdict: {verdict}", done.stderr)
        self.hub.older_scan = {"status": "malicious"}
        self.assert_refused("blocked cafe/menu", "cafe/menu", "--at", "1.0.0")

    def test_the_files_that_clawhub_adds_change_no_digest(self) -> None:
        added: dict[str, bytes] = {"skill-card.md": b"Scanned", "_meta.json": b"{}"}
        self.hub.archive = zipped(list({**SKILL, **added}.items()))
        self.assertIn(digest(SKILL), self.pin("cafe/menu"))

    def test_an_archive_that_lies_is_refused(self) -> None:
        main: tuple[str, bytes] = ("SKILL.md", b"Tea")
        link: zipfile.ZipInfo = zipfile.ZipInfo("link")
        link.external_attr = 0o120777 << 16
        bomb: bytes = zipped([("SKILL.md", bytes(32 << 20))])
        paths: list[str] = ["../a", "/a", "a/../../b", "a\\b", "a\nb", ".git/config", "a" * 300]
        for expected, archive in [
            *[("forbidden path", zipped([main, (path, b"")])) for path in paths],
            ("the link link", zipped([main, (link, b"SKILL.md")])),
            ("a path twice", zipped([main, main])),
            ("twice", zipped([main, ("./SKILL.md", b"")])),
            ("the folder of", zipped([main, ("SKILL.md/a", b"")])),
            ("has no SKILL.md", zipped([("menu/SKILL.md", b"")])),
            ("choose a smaller", zipped([(str(it), b"") for it in range(4097)])),
            ("choose a smaller", bomb),
            ("damaged at SKILL.md", with_size(bomb, 3)),
            ("damaged at SKILL.md", with_size(zipped([main]), 4)),
            ("even when compressed", zipped([("SKILL.md", os.urandom(2 << 20))])),
            ("damaged", zipped([main])[:-9]),
            ("damaged", b"<html>"),
        ]:
            with self.subTest(expected):
                self.hub.archive = archive
                self.assert_refused(expected, "cafe/menu")
        self.assertFalse((self.root / ".cache").exists())

    def test_a_search_prints_names_that_can_be_pinned(self) -> None:
        table: str = self.call(PROGRAM, "skill", "search", "tea", "&", "café").stdout
        self.assertRegex(table, r"cafe/menu +1\.2\.0 .*tea & café and more")
        self.assertNotIn("\x1b", table)


if __name__ == "__main__":
    unittest.main()
