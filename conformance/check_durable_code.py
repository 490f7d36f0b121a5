#!/usr/bin/env python3
"""Fails if an SDK patches other code, or reads stacks, bytecode, source or private fields, outside its one place.

The code of durable functions has stricter rules. The check matches known spellings, so it doesn't replace a review.
"""

import ast
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]


class Sdk(NamedTuple):
    #: Glob patterns, each of which must find a file.
    files: list[str]
    #: Each forbidden pattern, with a line that it must match.
    forbidden: dict[str, str]
    #: Glob patterns of the files that may break the rules.
    exempt: tuple[str, ...] = ()
    #: Names each of those files, with its reason and the tested versions.
    notes: str = ""


DURABLE = {
    # The receipts' guard against stray writes takes the goroutine's id.
    "go": Sdk(
        [
            "clients/go/declined.go",
            "clients/go/durable*.go",
            "clients/go/step*.go",
            "clients/go/internal/*/durable.go",
            "clients/go/internal/attempt/**/*.go",
            "clients/go/internal/receipt/*.go",
            "clients/go/semelsql/session.go",
        ],
        {
            r'"(runtime(/\w+)?|unsafe|plugin|(go|debug)/\w+)"$|go:linkname': '\t"runtime/debug"',
            r"gin-gonic|labstack|gorm\.io|google\.golang\.org/grpc": '\t"github.com/gin-gonic/gin"',
            r"\bhttp\.Default[\w.]+ = ": "\thttp.DefaultTransport = own",
        },
    ),
    "java": Sdk(
        [
            "clients/java/*/src/main/java/dev/semel/**/Durable*.java",
            "clients/java/semel-client/src/main/java/dev/semel/*Protocol.java",
            "clients/java/semel-client/src/main/java/dev/semel/Attempt.java",
            "clients/java/semel-client/src/main/java/dev/semel/Writes.java",
            "clients/java/semel-client/src/main/java/dev/semel/internal/stored/CallNames.java",
            "clients/java/semel-client/src/main/java/dev/semel/internal/values/Refusals.java",
            "clients/java/semel-client/src/main/java/dev/semel/Step*.java",
            "clients/java/semel-servlet/src/main/java/dev/semel/servlet/ErrorAnswer.java",
        ],
        {
            r"\b(StackWalker|get(All)?StackTraces?|Internals|HandledErrors)\b": "StackWalker.getInstance()",
            r"\b(SerializedLambda|ClassReader|Instrumentation|getResourceAsStream)\b": "new ClassReader(name)",
            r"\b(ProxyFactory|Advised|newProxyInstance|setAccessible|trySetAccessible)\b": "new ProxyFactory(bean)",
        },
    ),
    "python": Sdk(
        [
            "clients/python/src/semel/_durable/*.py",
            "clients/python/src/semel/_attempt/answers.py",
            "clients/python/src/semel/_attempt/driver.py",
            "clients/python/src/semel/_attempt/protocol.py",
            "clients/python/src/semel/_http/contract/failures.py",
            "clients/python/src/semel/receipts/_transaction.py",
            "clients/python/src/semel/_values/plain.py",
            "clients/python/src/semel/_values/declared.py",
        ],
        {
            r"\b(import|from) (ast|dis|gc|linecache|traceback|unittest)\b": "import dis",
            r"\b(import|from) (django|fastapi|flask|rest_framework|starlette|werkzeug)\b": "from flask import Flask",
            r"\b(_getframe|currentframe|getsource\w*|inspect\.stack|settrace|setprofile)\b": "sys._getframe(1)",
            r"\b(__code__|__closure__|__traceback__|f_back|f_locals|cr_frame)\b": "function.__code__.co_names",
            r"\bsetattr\(|^\s*([A-Z]\w*|sys\.modules\[.*\])(\.\w+)+ = ": "    APIRoute.handle = handle",
            r"\bambient\.after_end\b|_http\.(?!contract)": "from .._http.engine import Engine",
            # asyncio has no public way to ask whether a task's error was retrieved.
            r"\b_introspection\b(?!\.private import has_unseen_error$)": "from .._introspection import patches",
        },
    ),
    "typescript": Sdk(
        [
            "clients/typescript/src/attempt/protocol.ts",
            "clients/typescript/src/durable/*.ts",
            "clients/typescript/src/stored/call-names.ts",
            "clients/typescript/src/database.ts",
            "clients/typescript/src/values/step-results.ts",
        ],
        {
            r"from '(express|fastify|hono|@nestjs|node:(fs|inspector|module|v8|vm))\b": "import fs from 'node:fs';",
            r"\.stack\b|StackTrace|getCallSites": "new Error().stack",
            r"toString\.call|\b(privacyOf|declaredDefaults|ofRequest)\b": "Function.prototype.toString.call(body)",
            r"prototype[.\[]\S+ = |defineProperty|setPrototypeOf|globalThis": "Layer.prototype.handle = handle;",
            # A function's `length` is 0 for a wrapper too, so only its source shows that it takes no key.
            r"^(?!import \{ takesNoArgument \}).*/(middleware|introspection)/": "import '../middleware/a.js';",
        },
    ),
    "rust": Sdk(
        [
            "crates/client/src/attempt/**/*.rs",
            "crates/client/src/durable/**/*.rs",
            "crates/client/src/receipts/*.rs",
            "crates/client/src/stored/*.rs",
            "crates/client/src/values/context.rs",
            "crates/client/src/values/results/*.rs",
        ],
        {
            r"\b(Backtrace|Location::caller|track_caller|type_name\w*)\b": "Backtrace::capture()",
            r"\b(file|line|module_path|stringify)!": "stringify!(function)",
            r"\b(set_hook|take_hook|unsafe)\b": "panic::set_hook(hook)",
        },
    ),
}

WHOLE = {
    "go": Sdk(
        ["clients/go/**/*.go"],
        {
            r'"(unsafe|plugin|(go|debug)/\w+)"$|go:linkname': '\t"unsafe"',
            r"\bruntime\.(Caller|Stack|FuncForPC)|FieldByName\(\"[a-z]": "runtime.Callers(1, counters)",
            r"\bhttp\.Default[\w.]+ = ": "\thttp.DefaultTransport = own",
        },
        ("clients/go/internal/introspect/*.go",),
        "clients/go/internal/introspect/README.md",
    ),
    "java": Sdk(
        ["clients/java/*/src/main/java/**/*.java"],
        {
            r"\b(StackWalker|get(All)?StackTraces?)\b": "StackWalker.getInstance()",
            r"\b(SerializedLambda|ClassReader|Instrumentation)\b": "new ClassReader(name)",
            r"(set|trySet|make)Accessible|DirectFieldAccess|privateLookupIn": "field.setAccessible(true)",
        },
        ("clients/java/semel-client/src/main/java/dev/semel/internal/introspection/*Internals.java",),
        "clients/java/semel-client/src/main/java/dev/semel/internal/introspection/README.md",
    ),
    "python": Sdk(
        ["clients/python/src/semel/**/*.py"],
        {
            r"\b(import|from) (ast|dis|gc|linecache|traceback)\b": "import dis",
            r"\b(currentframe|getsource\w*|inspect\.stack|settrace|setprofile)\b": "inspect.currentframe()",
            r"\b(__(code|closure|globals|traceback)__|f_(back|code|globals|locals)|cr_frame)\b": "view.__code__",
            r"\bsetattr\(|^\s*([A-Z]\w*|sys\.modules\[.*\])(\.[a-z]\w*)+ = ": "    APIRoute.handle = handle",
            r"\.(close|commit|dispatch|execute\w*|handle\w*|initial|rollback|save) = ": "    session.commit = flush",
        },
        ("clients/python/src/semel/_introspection/[a-z]*.py",),
        "clients/python/src/semel/_introspection/README.md",
    ),
    "typescript": Sdk(
        ["clients/typescript/src/**/*.ts"],
        {
            r"from 'node:(inspector|v8|vm)\b": "import vm from 'node:vm';",
            r"\.stack\b|StackTrace|getCallSites": "new Error().stack",
            r"Function\.prototype\.toString": "Function.prototype.toString.call(body)",
            r"prototype[.\[]\S+ = ": "Layer.prototype.handle = handle;",
            r"[\w)?]\._[a-z]": "request._body",
        },
        ("clients/typescript/src/introspection/*/*.ts",),
        "clients/typescript/src/introspection/README.md",
    ),
    "rust": Sdk(
        ["crates/client/src/**/*.rs"],
        {r"\b(Backtrace|Location::caller|set_hook|take_hook)\b|\bunsafe (\{|fn|impl)": "Backtrace::capture()"},
    ),
}
TESTS = re.compile(r"_test\.go$|/internal/(test|integration)/|/semel-[\w-]*tests/")
#: Named tuples, Django's models and Powertools' base class offer these in spite of their underscore.
PUBLIC = re.compile(r"_(replace|fields|field_defaults|make|meta|save_to_cache|get_hashed_idempotency_key|semel_\w+)")


def files(patterns: Iterable[str]) -> set[Path]:
    return {path for pattern in patterns for path in ROOT.glob(pattern)}


def sources(sdk: Sdk) -> list[Path]:
    return sorted(
        path for path in files(sdk.files) - files(sdk.exempt) if not (sdk.exempt and TESTS.search(path.as_posix()))
    )


def faults(sdk: Sdk) -> Iterator[str]:
    yield from (f"{rule} does not match {line!r}" for rule, line in sdk.forbidden.items() if not re.search(rule, line))
    yield from (f"{pattern} matches no file" for pattern in (*sdk.files, *sdk.exempt) if not files([pattern]))
    for path in files(sdk.exempt) if sdk.notes else ():
        if not TESTS.search(path.name) and not any(path.name in one.read_text("utf-8") for one in files([sdk.notes])):
            yield f"{sdk.notes} must give the reason and the tested versions of {path.name}"
    forbidden = re.compile("|".join(sdk.forbidden))
    for path in sources(sdk):
        for number, line in enumerate(path.read_text("utf-8").splitlines(), 1):
            if forbidden.search(line):
                yield f"{path.relative_to(ROOT)}:{number}: patches or inspects other code: {line.strip()}"


def foreign_attributes(sdk: Sdk) -> Iterator[str]:
    """The private Python attributes that the SDK uses, but doesn't define."""
    own, used = set(), []
    for path in sources(sdk):
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
                own.add(node.name)
            elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                own.add(node.id)
            elif isinstance(node, ast.Attribute):
                used.append((path, node.lineno, node.attr))
                if isinstance(node.ctx, ast.Store) and getattr(node.value, "id", None) == "self":
                    own.add(node.attr)
            elif isinstance(node, ast.Call) and getattr(node.func, "id", None) in ("getattr", "hasattr"):
                used.append((path, node.lineno, str(getattr(node.args[1], "value", ""))))
    for path, number, name in used:
        if re.match("_[a-z]", name) and name not in own and not PUBLIC.fullmatch(name):
            yield f"{path.relative_to(ROOT)}:{number}: uses a private attribute of other code: {name}"


if __name__ == "__main__":
    found = [fault for sdk in (*DURABLE.values(), *WHOLE.values()) for fault in faults(sdk)]
    sys.exit("\n".join([*found, *foreign_attributes(WHOLE["python"])]) or None)
