"""Notes behind a password. Logins and notes are in HOME, so they follow the agent to any node."""

import hashlib
import html
import os
import secrets
import sqlite3
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

TITLE = "Notes"
# With this prefix, a browser lets no neighbour in the domain set the cookie.
COOKIE = "__Host-session"
FORM_BYTES_MAX = 10_000
LOGIN = "<form method=post><input name=password type=password> <button>Log in</button></form>"
ADD = "<form method=post><input name=note> <button>Add</button></form>"


def query(sql: str, *values: str) -> list[str]:
    """Runs and commits one statement, and returns the first column of its rows."""
    with closing(sqlite3.connect("notes.db")) as database, database:
        return [row[0] for row in database.execute(sql, values)]


def digest(text: str) -> str:
    """Returns the form in which the program stores and compares secrets."""
    return hashlib.sha256(text.encode()).hexdigest()


class Handler(BaseHTTPRequestHandler):
    """Shows the notes, and takes the two forms."""

    def is_logged_in(self) -> bool:
        cookies = (it.strip().partition("=") for it in self.headers.get("Cookie", "").split(";"))
        session = next((value for name, _, value in cookies if name == COOKIE), "")
        return bool(query("SELECT 1 FROM sessions WHERE digest = ?", digest(session)))

    def do_GET(self) -> None:
        content = LOGIN
        if self.is_logged_in():
            notes = query("SELECT text FROM notes")
            content = "".join(f"<p>{html.escape(it)}</p>" for it in notes) + ADD
        self.send_response(200)
        self.send_header("Content-Type", "text/html; charset=utf-8")
        self.end_headers()
        self.wfile.write(f"<!doctype html><h1>{TITLE}</h1>{content}".encode())

    def do_POST(self) -> None:
        length = min(int(self.headers.get("Content-Length", 0)), FORM_BYTES_MAX)
        form = {name: it[0] for name, it in parse_qs(self.rfile.read(length).decode()).items()}
        if self.headers.get("Origin") != f"https://{self.headers['Host']}":
            self.send_error(403, "The form belongs to another site")
        elif digest(form.get("password", "")) == digest(os.environ["PASSWORD"].strip()):
            session = secrets.token_urlsafe()
            query("INSERT INTO sessions VALUES (?)", digest(session))
            self.redirect(f"{COOKIE}={session}; Path=/; Secure; HttpOnly; SameSite=Lax")
        elif "note" in form and self.is_logged_in():
            query("INSERT INTO notes VALUES (?)", form["note"])
            self.redirect()
        else:
            self.send_error(403, "Wrong password")

    def redirect(self, cookie: str = "") -> None:
        self.send_response(303)
        self.send_header("Location", "/")
        if cookie:
            self.send_header("Set-Cookie", cookie)
        self.end_headers()


query("CREATE TABLE IF NOT EXISTS sessions (digest TEXT PRIMARY KEY)")
query("CREATE TABLE IF NOT EXISTS notes (text TEXT)")
# The requests that have waited for a restart arrive together.
ThreadingHTTPServer.request_queue_size = 512
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT_BASE"])), Handler).serve_forever()
