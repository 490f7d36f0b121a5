"""Finds the string literals of a source file, and edits their text.

A literal's text is what the program sees: escapes are decoded, and concatenated pieces are joined. Each placeholder,
such as `{key}`, `%s`, `${key}`, `" + key + "` or a regular expression's `\\d+`, is one private-use character, a hole.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from difflib import SequenceMatcher
from pathlib import PurePath

type Span = tuple[int, int]
#: A stretch of a file, and its new text.
type Edit = tuple[int, int, str]

HOLE = re.compile("[\U000f0000-\U000fffff]")
#: The hole of a regular expression's `.*` or `|`. The text on each side of it is a quote of its own.
GAP = "\U000f0000"
#: The hole of `^` and `$`, and of what `+` adds to either end of a literal. It can't be moved.
EDGE = "\U000f0001"
_holes = {".*": GAP, "": EDGE}

_BRACES = r"\{(?:[^{}]|\{(?:[^{}]|\{[^{}]*\})*\})*\}"
_PARENS = r"\((?:[^()]|\((?:[^()]|\([^()]*\))*\))*\)"
_DOUBLE, _SINGLE = r'"(?:\\.|[^"\\\n])*+"', r"'(?:\\.|[^'\\\n])*+'"
_TRIPLE = r'"""(?:\\.|[^\\])*?"""'
_SLASHES = r"//[^\n]*|/\*.*?\*/"
_FORMATTED = "|".join(rf"\b[rR]?f[rR]?{q}(?!{q}{q})(?:\\.|\{{\{{|{_BRACES}|[^{q}\\\n])*+{q}" for q in "\"'")
_SLASHED = r"(?<![\w)\]<])(?<![\w)\]] )/(?:\\.|\[(?:\\.|[^\]\\\n])*\]|[^/\\\n])++/"
#: For each language, what to skip (comments, characters and docstrings), and a string.
_SYNTAX = {
    "rs": (rf"{_SLASHES}|'(?:\\.[^']*|[^'\\])'", r'\bb?r(?P<hashes>#*)".*?"(?P=hashes)|"(?:\\.|[^"\\])*+"'),
    "py": (rf"#[^\n]*|(?:\A|(?<=:\n)) *r?{_TRIPLE}", rf"{_FORMATTED}|(?:\b[rbf]+)?(?:{_TRIPLE}|{_DOUBLE}|{_SINGLE})"),
    "ts js mjs mts": (_SLASHES, rf"{_DOUBLE}|{_SINGLE}|`(?:\\.|\${_BRACES}|[^`\\])*+`|{_SLASHED}"),
    "go": (rf"{_SLASHES}|{_SINGLE}", rf"{_DOUBLE}|`[^`]*`"),
    "java": (rf"{_SLASHES}|{_SINGLE}", rf"{_TRIPLE}|{_DOUBLE}"),
    "json sh yml yaml tpl": (r"(?<!\S)#[^\n]*", _DOUBLE),
}
TOKENS = {
    language: re.compile(f"(?P<skip>{skip})|{string}", re.S)
    for languages, (skip, string) in _SYNTAX.items()
    for language in languages.split()
}
_OPENING = re.compile(r"""([a-zA-Z]*)(#*)("{3}|'{3}|.)""")
_ESCAPE = r"\\(?:\n\s*|u\{\w+\}|u[0-9a-fA-F]{4}|x[0-9a-fA-F]{2}|.)"
_PLACEHOLDER = r"\{\{ .*? \}\}|\{\{|\}\}|%%|\$?\{[\w.]*(?::[^{}\s\"]*)?\}|%[-+#\d.]*[sdqvwrTxf]"
_REGEX_PART = re.compile(
    r"(?:\.|\[\\s\\S\]|\[\^\\n\])[*+]\??|\(\?[a-z]+\)|\((?![^()]*\w \w)[^()]*\)[*+?]?|\(\?:|[()|^$]"
    r"|(?:\\.|\[(?:\\.|[^\]])*\]|.)(?:[*+?]\??|\{[\d,]+\})|\\.|\[(?:\\.|[^\]])*\]"
)
#: The code in front of a regular expression.
_TAKES_REGEX = re.compile(
    r"(\bmatch=|\bre\.(?!escape)\w+\(|Regex\((\w[\w.]*,|[\w.]+,[\w.()]+,)|Regex::new\(|RegExp\(|Compile\("
    r"|Pattern\.compile\(|(Matching|Match|Pattern|\)\.matches)\()$"
)
_JOINT = re.compile(rf"\s*\+\s*(?:((?:[\w.\s*+-]|{_PARENS}|\[[^\]]*\])+?)\s*\+\s*)?")
#: Python joins adjacent literals, and so do the console's templates, which have values in parentheses.
_ADJACENT = re.compile(rf"\s*({_PARENS})?\s*")
_ARGUMENT = re.compile(rf"\s*,((?:[^,()\[\]]|{_PARENS}|\[[^\]]*\])+)")


class Unsure(Exception):
    """Why a quote has to be left to a person."""


def hole(expression: str) -> str:
    """The same expression always gets the same character."""
    return _holes.setdefault(expression, chr(ord(GAP) + len(_holes)))


def shown(text: str) -> str:
    return repr(HOLE.sub("…", text))


@dataclass(eq=False)
class Literal:
    path: str
    line: int
    text: str
    #: Where each character of the text is in the file.
    spans: list[Span]
    #: The code on each side, without comments and strings. `before` has no white space either.
    before: str = ""
    after: str = ""
    is_regex: bool = False
    in_test_module: bool = False
    #: Where each concatenated piece starts, and how it opens, such as `f"` or `r#"`.
    openings: list[tuple[int, str]] = field(default_factory=list)

    def substitute(self, pattern: re.Pattern[str], decode: Callable[[str], str]) -> None:
        """Replaces each match with at most one character."""
        for found in reversed(list(pattern.finditer(self.text))):
            start, end, character = *found.span(), decode(found[0])
            self.spans[start:end] = [(self.spans[start][0], self.spans[end - 1][1])] * len(character)
            self.text = self.text[:start] + character + self.text[end:]

    def append(self, text: str, spans: list[Span]) -> None:
        self.text += text
        self.spans += spans

    def edits(self, source: str, text: str) -> Iterator[Edit]:
        """The replacements in the file that give the literal this text. They keep its line breaks."""
        old, new = (re.findall(r"\w+|.", one, re.S) for one in (self.text, text))
        for kind, i, j, k, m in SequenceMatcher(None, old, new, autojunk=False).get_opcodes():
            if kind != "equal":
                first, last = len("".join(old[:i])), len("".join(old[:j]))
                at = self.spans[first][0] if first < len(self.spans) else self.spans[-1][1]
                opening = max((one for one in self.openings if one[0] <= at), default=(0, ""))[1]
                yield at, at, "".join(self._encode(source, one, opening) for one in "".join(new[k:m]))
                yield from ((*span, "") for span in self.spans[first:last])

    def _encode(self, source: str, character: str, opening: str) -> str:
        if HOLE.match(character):
            return source[slice(*self.spans[self.text.index(character)])]
        if self.is_regex and character in r".\()[]{}*+?|^$" + "/" * (opening == "/"):
            character = "\\" + character
        is_format = "f" in opening or self.before.endswith("format!(")
        if is_format and character[-1] in "{}" or character == "%" and self.before.endswith("printf("):
            character += character[-1]
        if _is_raw(self.path, opening):
            if character == opening[-1:] and len(opening.lstrip("rbf")) == 1:
                raise Unsure(f"its raw string can't hold {character}")
            return character
        return re.sub(rf"[\\{opening[-1]}]", r"\\\g<0>", character).replace("\n", r"\n")


def _is_raw(path: str, opening: str) -> bool:
    return "r" in opening.lower() or opening in ("/", "") or opening == "`" and path.endswith(".go")


def _decode(unit: str) -> str:
    if unit in ("{{", "}}", "%%"):
        return unit[0]
    if unit[0] != "\\":
        return hole(unit[0] != "%" and unit.strip("${} ").partition(":")[0] or "%")
    if len(unit) > 2 and unit[1] in "ux":
        return chr(int(unit[2:].strip("{}"), 16))
    return {"n": "\n", "t": "\t", "r": "\r", "\n": ""}.get(unit[1], unit[1])


def _piece(path: str, token: re.Match[str]) -> Literal:
    opening = _OPENING.match(token[0])
    assert opening
    start, end = token.start() + opening.end(), token.end() - len(opening[2] + opening[3])
    spans = list(zip(range(start, end), range(start + 1, end + 1), strict=True))
    piece = Literal(path, 0, token.string[start:end], spans, openings=[(start, opening[0])])
    units = [] if _is_raw(path, opening[0]) else [_ESCAPE]
    if "f" in opening[1]:
        units += [r"\{\{|\}\}", _BRACES]
    elif opening[0] == "`" and not path.endswith(".go"):
        units += [rf"\${_BRACES}"]
    elif opening[0] != "/":
        units += [_PLACEHOLDER, *[r"\$\w+"] * path.endswith(".sh")]
    if units:
        piece.substitute(re.compile("|".join(units), re.S), _decode)
    return piece


def _finish(literal: Literal) -> Literal:
    """Names `{}` and `%s` after their arguments, and finds the holes that the surrounding code makes."""
    text, arguments, at = literal.text, literal.after.replace(".formatted(", ",", 1), 0
    for index in (found.start() for found in re.finditer(hole("%"), text)):
        if argument := _ARGUMENT.match(arguments, at):
            at = argument.end()
            literal.text = literal.text[:index] + hole(re.sub(r"\s|__+", "", argument[1])) + literal.text[index + 1 :]
    literal.is_regex = literal.openings[0][1] == "/" or ".*" in text or bool(_TAKES_REGEX.search(literal.before))
    if literal.is_regex:
        special = dict.fromkeys("^$", EDGE) | ({} if "(" in text else {"|": GAP})

        def decode(part: str) -> str:
            if re.fullmatch(r"\\\W", part):
                return part[1]
            is_gap = re.fullmatch(r"(\.|\[\\s\\S\]|\[\^\\n\])[*+]\??|\(\?[a-z]+\)", part)
            return GAP if is_gap else special.get(part) or hole(part)

        literal.substitute(_REGEX_PART, decode)
    if literal.before.endswith("+"):
        literal.text, literal.spans = EDGE + literal.text, [(literal.spans[0][0],) * 2, *literal.spans]
    if literal.after.lstrip().startswith("+"):
        literal.append(EDGE, [(literal.spans[-1][1],) * 2])
    return literal


def _console_lines(path: str, source: str) -> Iterator[Literal]:
    """What the commands in a page's `console` blocks print."""
    for block in re.finditer(r"^```console\n(.*?)^```$", source, re.S | re.M):
        for line in re.compile(r"^(?![$>] ).+", re.M).finditer(source, *block.span(1)):
            spans = [(at, at + 1) for at in range(*line.span())]
            yield Literal(path, source.count("\n", 0, line.start()) + 1, line[0], spans)


def literals(path: str, source: str) -> list[Literal]:
    """Those with a word in them, in the file's order."""
    language = PurePath(path).suffix[1:]
    if language not in TOKENS:
        return list(_console_lines(path, source)) if language == "md" else []
    tokens: list[re.Match[str]] = []

    def blank(token: re.Match[str]) -> str:
        if token["skip"]:
            return " " * len(token[0])
        tokens.append(token)
        return "_" * len(token[0])

    code = TOKENS[language].sub(blank, source)
    test_modules = re.finditer(r"^( *)#\[cfg\((?:all\()?test\b[^;{]*\{\n.*?^\1\}", code, re.S | re.M)
    tests = [range(*module.span()) for module in test_modules]
    found: list[Literal] = []
    end, line, counted = 0, 1, 0
    for token in tokens:
        piece, between = _piece(path, token), code[end : token.start()]
        joint = _JOINT.fullmatch(between) or language in ("py", "rs") and _ADJACENT.fullmatch(between)
        if found and joint:
            if joint[1]:
                closing = len(found[-1].openings[-1][1].lstrip("rbf"))
                value = source[end + joint.start(1) : end + joint.end(1)]
                found[-1].append(hole("".join(value.split())), [(end - closing, piece.openings[0][0])])
            found[-1].append(piece.text, piece.spans)
            found[-1].openings += piece.openings
        else:
            line, counted = line + source.count("\n", counted, token.start()), token.start()
            piece.line, piece.in_test_module = line, any(counted in module for module in tests)
            piece.before = "".join(code[max(0, counted - 400) : counted].split())[-80:]
            found.append(piece)
        end = token.end()
        found[-1].after = code[end : end + 300]
    return [_finish(literal) for literal in found if re.search("[a-zA-Z]{2}", literal.text)]
