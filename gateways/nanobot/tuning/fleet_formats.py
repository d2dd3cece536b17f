"""Turns a model's text into what a guest should read.

Only marks that are surely Markdown change, so that a plain text arrives as it was written. Single
stars and underscores stay, because WhatsApp shows them as emphasis, too.
"""

import re

CODE: re.Pattern[str] = re.compile(r"(^```[^`\n]*\n.*?^```|`[^`\n]+`)", re.DOTALL | re.MULTILINE)
LINK: re.Pattern[str] = re.compile(r"!?\[([^\[\]\n]*)\]\(((?:[^()\s]|\([^()\s]*\))+)\)")
TABLE: re.Pattern[str] = re.compile(r"(?m)^(?=.*\|)(.*)\n(?=.*\|)[ |:]*-[ |:-]*$((?:\n.*\|.*)*)")
# Stands for a piece of code while the rest changes. Unicode reserves it for such a use.
GAP: str = "\ufdd0"
THOUGHT: str = "(?:think|thinking|thought)"


def without_reasoning(text: str) -> str:
    """Some servers put the opening tag into the prompt, and a model can omit the closing one."""
    text = re.sub(rf"<({THOUGHT})>(?:(?!<\1>).)*?</\1>", "", text, flags=re.DOTALL)
    return re.split(rf"<{THOUGHT}>", re.split(rf"</{THOUGHT}>", text)[-1])[0]


def cells_of(row: str) -> list[str]:
    return [it.strip() for it in row.strip().removeprefix("|").removesuffix("|").split("|")]


def as_list(table: re.Match[str]) -> str:
    """A phone has no room for columns, so each value gets its heading."""
    headings = cells_of(table[1])

    def line_of(row: str) -> str:
        pairs = zip(headings + [""] * row.count("|"), cells_of(row), strict=False)
        return "- " + ", ".join(f"{name}: {it}" if name else it for name, it in pairs if it)

    return "\n".join(map(line_of, table[2].splitlines()[1:])) or ", ".join(headings)


def as_address(link: re.Match[str]) -> str:
    address = link[2].removeprefix("mailto:").removeprefix("tel:")
    return address if link[1] in ("", address) else f"{link[1]} ({address})"


def convert(text: str, bold: str, struck: str) -> str:
    pieces = CODE.split(text.replace(GAP, ""))
    text = TABLE.sub(as_list, LINK.sub(as_address, GAP.join(pieces[::2])))
    text = re.sub(r"(?m)^#{1,6} +(.+)", lambda it: f"**{it[1].replace('**', '').strip()}**", text)
    text = re.sub(r"(?<![a-zA-Z0-9*])\*{2,3}([^*\s](?:[^*\n]|\*(?!\*)){0,500}?)\*{2,3}", bold, text)
    text = re.sub(r"~~([^~\n]+)~~", struck, text)
    code = (re.sub(r"^```.*", "```", it, count=1) for it in pieces[1::2])
    return re.sub(GAP, lambda _: next(code), text)


def for_whatsapp(text: str) -> str:
    return convert(text, r"*\1*", r"~\1~")


def for_mail(text: str) -> str:
    """A struck price must not look valid, so its marks stay."""
    return convert(text, r"\1", r"~~\1~~")
