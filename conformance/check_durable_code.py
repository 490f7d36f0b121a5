#!/usr/bin/env python3
"""Fails if the code of durable functions patches anything, or reads a stack, bytecode or source text."""

import re
import sys
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]


class Sdk(NamedTuple):
    #: Glob patterns, each of which must find a file.
    files: list[str]
    #: Each forbidden pattern, with a line that it must match.
    forbidden: dict[str, str]


SDKS = {
    # Left out of internal/call: steps.go takes the goroutine's id, and no frame, from the header of runtime.Stack,
    # because Go has no thread-local storage. panics.go writes the stack of a panic to the log.
    "go": Sdk(
        [
            "clients/go/declined.go",
            "clients/go/durable*.go",
            "clients/go/step*.go",
            "clients/go/internal/*/durable.go",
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
            "clients/java/semel-client/src/main/java/dev/semel/Refusals.java",
            "clients/java/semel-client/src/main/java/dev/semel/Step*.java",
            "clients/java/semel-servlet/src/main/java/dev/semel/servlet/ErrorAnswer.java",
        ],
        {
            r"\b(StackWalker|get(All)?StackTraces?|StrictScope|HandledErrors)\b": "StackWalker.getInstance()",
            r"\b(SerializedLambda|ClassReader|Instrumentation|getResourceAsStream)\b": "new ClassReader(name)",
            r"\b(ProxyFactory|Advised|newProxyInstance|setAccessible|trySetAccessible)\b": "new ProxyFactory(bean)",
        },
    ),
    "python": Sdk(
        [
            "clients/python/src/semel/_durable/*.py",
            "clients/python/src/semel/_claims/progress.py",
            "clients/python/src/semel/_claims/refusals.py",
            "clients/python/src/semel/_claims/steps.py",
            "clients/python/src/semel/_contract/failures.py",
            "clients/python/src/semel/_values/declared.py",
        ],
        {
            r"\b(import|from) (ast|dis|gc|linecache|traceback|unittest)\b": "import dis",
            r"\b(import|from) (django|fastapi|flask|rest_framework|starlette|werkzeug)\b": "from flask import Flask",
            r"\b(_getframe|currentframe|getsource\w*|inspect\.stack|settrace|setprofile)\b": "sys._getframe(1)",
            r"\b(__code__|__closure__|__traceback__|f_back|f_locals|cr_frame)\b": "function.__code__.co_names",
            r"\bsetattr\(|^\s*([A-Z]\w*|sys\.modules\[.*\])(\.\w+)+ = ": "    APIRoute.handle = handle",
            r"\b(_middleware|pauses|writes\.hook|ambient\.after_end)\b": "from .._middleware import exceptions",
        },
    ),
    "typescript": Sdk(
        [
            "clients/typescript/src/*/durable-*.ts",
            "clients/typescript/src/claims/progress.ts",
            "clients/typescript/src/claims/steps.ts",
            "clients/typescript/src/database.ts",
            "clients/typescript/src/values/step-results.ts",
        ],
        {
            r"from '(express|fastify|hono|@nestjs|node:(fs|inspector|module|v8|vm))\b": "import fs from 'node:fs';",
            r"\.stack\b|StackTrace|getCallSites": "new Error().stack",
            r"toString\.call|\b(privacyOf|declaredDefaults|ofRequest)\b": "Function.prototype.toString.call(body)",
            r"prototype[.\[]\S+ = |defineProperty|setPrototypeOf|globalThis": "Layer.prototype.handle = handle;",
            r"/middleware/|pg-watch": "import { watchErrors } from '../middleware/express-errors.js';",
        },
    ),
    "rust": Sdk(
        ["crates/client/src/durable/*.rs", "crates/client/src/steps/*.rs", "crates/client/src/receipts/database.rs"],
        {
            r"\b(Backtrace|Location::caller|track_caller|type_name\w*)\b": "Backtrace::capture()",
            r"\b(file|line|module_path|stringify)!": "stringify!(function)",
            r"\b(set_hook|take_hook|unsafe)\b": "panic::set_hook(hook)",
        },
    ),
}


def faults(sdk: Sdk) -> list[str]:
    found = [f"{rule} does not match {line!r}" for rule, line in sdk.forbidden.items() if not re.search(rule, line)]
    for pattern in sdk.files:
        if not (paths := sorted(ROOT.glob(pattern))):
            found.append(f"{pattern} matches no file")
        for path in paths:
            for number, line in enumerate(path.read_text("utf-8").splitlines(), 1):
                if any(re.search(rule, line) for rule in sdk.forbidden):
                    found.append(f"{path.relative_to(ROOT)}:{number}: patches or inspects other code: {line.strip()}")
    return found


if __name__ == "__main__":
    sys.exit("\n".join(fault for sdk in SDKS.values() for fault in faults(sdk)) or None)
