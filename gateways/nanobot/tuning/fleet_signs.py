"""Keeps a formatter from taking the signs of dates, sums, phone numbers and prices for Markdown.

`hide` replaces each such sign by a character that no formatter knows, and `reveal` puts the sign
back behind the formatter. gateways/openclaw/tuning/signs.cjs has the same rules.
"""

import itertools
import re
from collections.abc import Callable

SIGNS: str = "*_~^<>+-.)#|[`\\&=: \t"
# Unicode reserves these characters for such a use. The first stands for a piece of code.
GAP: str = "\ufdd0"
STAND_INS: str = "".join(chr(ord(GAP) + 1 + it) for it in range(len(SIGNS)))
HIDDEN: dict[int, int] = str.maketrans(SIGNS, STAND_INS)
# A formatter encodes the characters in a link's address.
STAND_IN: re.Pattern[str] = re.compile(f"[{STAND_INS}]|%EF%B7%([9A][0-9A-F])")
RESERVED: re.Pattern[str] = re.compile(f"[{GAP}{STAND_INS}]")

KEPT: re.Pattern[str] = re.compile(r"(?ms)(^ *```[^`\n]*\n.*?^ *```|^~~~\w*\n.*?^~~~|`[^`\n]+`|\\\S)")
# The marks of lists and quotes with which a line begins.
LEAD: re.Pattern[str] = re.compile(r"(?:[ \t]*(?:>|(?:[-*+]|[0-9]{1,9}[.)])(?=\s|$)))*")
AMOUNT: re.Pattern[str] = re.compile(r"\s*[*_~(]*[-+]?[0-9€$£¥₹=]")
STARRED: re.Pattern[str] = re.compile(r"\*\*|(?<!\S)\*[^\s*][^*\n]*\*")
FOOTNOTE: re.Pattern[str] = re.compile(r"\S\*(?![a-zA-Z0-9(#])")
INLINE: re.Pattern[str] = re.compile(
    r"[*~^]|(?<![a-zA-Z0-9])_|_(?![a-zA-Z0-9])|^#(?= +[0-9])"
    # Brackets that look like a link without having an address.
    r"|\[(?=[^\[\]]{0,500}\](?:\((?![^\s)]{0,500}[a-z][:./])|:(?! *https?:)))"
)
TYPED: re.Pattern[str] = re.compile(
    r"[*~^<|\[`\\]|(?<![a-zA-Z0-9])_|_(?![a-zA-Z0-9])|&(?=#?\w+;)|^[ \t]*[-=#]|^[ \t]+"
)
BEFORE_EMPHASIS: str = rf"\s(\[\"'“„«|/:–—*_~\-\u2e80-\ud7ff\uff00-\uffef{STAND_INS}"


def hidden(text: str) -> str:
    return text.translate(HIDDEN)


def pair_of(mark: str) -> tuple[str, re.Pattern[str]]:
    """Finds a hidden mark on both sides of some words. One star before a digit is no emphasis."""
    own = hidden(mark[0])
    first = rf"\s{own}0-9" if mark == "*" else rf"\s{own}"
    # An address can have underscores around a part of its path.
    before = f"{own}/:-" if mark == "_" else own
    opening = rf"(?<![^{BEFORE_EMPHASIS}])(?<![{before}]){hidden(mark)}(?![{first}])"
    closing = rf"(?<![\s{own}]){hidden(mark)}(?![a-zA-Z0-9(#{own}])"
    return mark, re.compile(f"{opening}(.{{1,500}}?){closing}")


PAIRS: list[tuple[str, re.Pattern[str]]] = [pair_of(it) for it in ("***", "**", "~~", "*", "_")]


def hide_in_line(text: str, is_in_table: bool) -> str:
    text = INLINE.sub(lambda it: hidden(it[0]), text)
    for mark, pair in PAIRS:
        # A table loses its styles, and a struck price must not look valid.
        if not (is_in_table and mark == "~~"):
            text = pair.sub(rf"{mark}\1{mark}", text)
    return text


def split_lines(text: str) -> list[tuple[str, str]]:
    """Returns the lead and the rest of each line."""
    leads = ((line, LEAD.match(line)) for line in text.split("\n"))
    return [(lead[0], line[lead.end() :]) for line, lead in leads if lead]


def is_sign(lead: str, rest: str) -> bool:
    is_operator = lead.endswith(("-", "*", ">")) and bool(AMOUNT.match(rest))
    return "+" in lead or is_operator or (lead + rest).strip() == "-"


def has_plain_lists(lines: list[tuple[str, str]]) -> bool:
    """Markdown keeps only a list's first number, and draws one bullet for `+`, `-` and `*`."""
    numbers = [lead for lead, _ in lines if re.search("[0-9]", lead)]
    first = int(numbers[0][:-1]) if numbers and numbers[0][:-1].isdecimal() else 0
    counts_up = all(lead == f"{first + place}." for place, lead in enumerate(numbers))
    # After "4 €*", the star of "* incl. VAT" is no bullet.
    has_footnote = any("*" in lead for lead, _ in lines) and any(
        FOOTNOTE.search(STARRED.sub("", rest)) for _, rest in lines
    )
    return counts_up and not has_footnote and not any(is_sign(*it) for it in lines)


def hide_ragged_tables(lines: list[str]) -> list[str]:
    """A table drops the cells beyond its headings."""
    kept: list[str] = []
    for _, group in itertools.groupby(lines, lambda it: "|" in it):
        rows = list(group)
        widths = {it.strip().removeprefix("|").removesuffix("|").count("|") for it in rows}
        kept += rows if len(widths) == 1 else [it.replace("|", hidden("|")) for it in rows]
    return kept


def hide(text: str) -> str:
    """Hides the signs in a model's text that are not surely Markdown."""
    pieces = KEPT.split(RESERVED.sub("", text))
    lines = split_lines(GAP.join(pieces[::2]))
    as_lead = str if has_plain_lists(lines) else hidden
    done = [as_lead(lead) + hide_in_line(rest, "|" in rest) for lead, rest in lines]
    kept = iter(pieces[1::2])
    return re.sub(GAP, lambda _: next(kept), "\n".join(hide_ragged_tables(done)))


def hide_all(text: str) -> str:
    """Hides all marks, so that a person's text arrives as it was typed."""
    lines = (hidden(lead) + rest for lead, rest in split_lines(RESERVED.sub("", text)))
    return "\n".join(TYPED.sub(lambda it: hidden(it[0]), line) for line in lines)


def reveal(text: str, escape: Callable[[str], str] = str) -> str:
    """Puts the signs back, each as `escape` writes it."""

    def sign_of(found: re.Match[str]) -> str:
        place = STAND_INS.find(chr(0xFD40 + int(found[1], 16)) if found[1] else found[0])
        return escape(SIGNS[place]) if place >= 0 else found[0]

    return STAND_IN.sub(sign_of, text)


def with_backslashes(text: str) -> str:
    """Reveals the signs for a service that reads Markdown itself, and leaves addresses alone."""
    text = re.sub(r"https?://\S+", lambda it: reveal(it[0]), text)
    # Markdown would take plain spaces at the start of a line for code, or drop them.
    return reveal(text, lambda sign: "\xa0" if sign.isspace() else f"\\{sign}")
