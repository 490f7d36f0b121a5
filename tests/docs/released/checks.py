"""Which check runs which example."""

from __future__ import annotations

import re
from collections.abc import Callable

import programs
import sessions
import settings
from checkout import OUTLINE
from kit import Sandbox
from manual import Example, Manual, Page

Check = Callable[[Sandbox, Page], None]
BY_LANGUAGE: dict[str, Check] = {
    "console": sessions.follow_console,
    "sh": settings.parse_commands,
    "crontab": settings.parse_commands,
    "toml": settings.load_toml,
    "yaml": settings.load_yaml,
    "sql": programs.use_receipt_table,
    "py": programs.type_python,
    "python": programs.type_python,
    "js": programs.run_typescript,
    "ts": programs.run_typescript,
    "go": programs.compile_go,
    "java": programs.compile_java,
    "rust": programs.compile_rust,
}


def checks_of(example: Example) -> list[Check]:
    page, language = example.page, example.language
    if language == "application":
        return [programs.serve_tower_layer if page.endswith(".rs") else programs.serve_application]
    if example.marker in OUTLINE:
        return [sessions.follow_checkout]
    if page == "README.md" and language in ("python", "console"):
        return [sessions.find_quotation if language == "python" else sessions.follow_readme]
    if page == "docs/reference/cli.md":
        return [settings.compare_help]
    if language == "python" and page.startswith(("clients/", "docs/reference/python.md")):
        return [programs.type_python, programs.run_python]
    if re.match(r"# [\w-]+\.(py|toml|sh)\n", example.text):
        return [sessions.follow_console]  # The page's commands use this file.
    if language == "ini" and example.text.lstrip().startswith("SEMEL_"):
        return [settings.load_variables]
    return [BY_LANGUAGE[language]] if language in BY_LANGUAGE else []


def is_code(example: Example) -> bool:
    """A diagram or a diff is not, and uWSGI's own settings don't depend on Semel."""
    return example.language not in ("text", "diff") and not example.text.startswith("[uwsgi]")


def run_check(box: Sandbox, check: Check, manual: Manual, page: str) -> None:
    examples = [example for example in manual.examples if example.page == page and check in checks_of(example)]
    if examples:
        check(box, Page(manual, page, examples))
