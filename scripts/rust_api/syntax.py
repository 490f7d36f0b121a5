"""Prints rustdoc's types, bounds and generics as Rust that compiles outside the workspace's crates."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from .rustdoc import Api, Crate, Json, tagged

# Imported at the top of the output.
IMPORTS = {
    "Arc": "std::sync",
    "Bytes": "bytes",
    "Debug": "std::fmt",
    "Display": "std::fmt",
    "Duration": "std::time",
    "Hash": "std::hash",
    "RefUnwindSafe": "std::panic",
    "UnwindSafe": "std::panic",
}
PRELUDE_MODULES = {f"std::{name}" for name in "boxed clone cmp convert default future iter marker ops option".split()}
PRELUDE_MODULES |= {"std::result", "std::string", "std::vec"}
PRELUDE = """AsRef Box Clone Copy Default Eq Fn FnMut FnOnce From Future Into IntoIterator Iterator Option Ord PartialEq
PartialOrd Result Send Sized String Sync TryFrom TryInto Unpin Vec""".split()
# Rustdoc says where a foreign item is defined, which is often private. This maps a prefix of that to a public module.
PUBLIC_MODULES = {
    "axum::extract": "axum::extract",
    "axum::middleware": "axum::middleware",
    "axum_core::body": "axum::body",
    "axum_core::extract": "axum::extract",
    "axum_core::response": "axum::response",
    "bytes": "bytes",
    "core::sync::atomic": "std::sync::atomic",
    "futures_core::future": "futures_util::future",
    "futures_core::stream": "futures_util::stream",
    "http::header": "http::header",
    "http::extensions": "http",
    "http_body": "hyper::body",
    "hyper::body": "hyper::body",
    "hyper::error": "hyper",
    "opentelemetry::metrics": "opentelemetry::metrics",
    "prost::encoding": "prost::encoding",
    "prost": "prost",
    "prost_types": "prost_types",
    "rustls": "rustls",
    "serde_core::de": "serde::de",
    "serde_core::ser": "serde::ser",
    "std::sync::mpsc": "std::sync::mpsc",
    "tokio::io": "tokio::io",
    "tokio::net": "tokio::net",
    "tokio::runtime::task": "tokio::task",
    "tokio::runtime": "tokio::runtime",
    "tokio::sync::mpsc": "tokio::sync::mpsc",
    "tokio::sync::semaphore": "tokio::sync",
    "tokio::time": "tokio::time",
    "tokio_postgres": "tokio_postgres",
    "tonic::client": "tonic::client",
    "tonic::codec": "tonic::codec",
    "tonic::request": "tonic",
    "tonic::response": "tonic",
    "tonic::service::router": "tonic::service",
    "tonic::status": "tonic",
    "tonic::transport": "tonic::transport",
    "tonic_prost": "tonic_prost",
    "tower_layer": "tower",
    "tower_service": "tower",
}


class Unnameable(Exception):
    """A type or trait that the `semel` crate uses in its API but doesn't export."""


def foreign_path(definition: str) -> str:
    *modules, name = definition.split("::")
    default = f"std::{modules[1]}" if modules[0] in ("alloc", "core", "std") else "::".join(modules)
    module = next((to for prefix, to in PUBLIC_MODULES.items() if definition.startswith(prefix + "::")), default)
    if IMPORTS.get(name) == module or (module in PRELUDE_MODULES and name in PRELUDE):
        return name
    return f"::{module}::{name}"


def qualified(subject: Json, predicates: Json) -> Json:
    """Turns `T::Name` into `<T as Trait>::Name`, which stays unambiguous when a method adds bounds on `T`."""
    projection = subject.get("qualified_path")
    if projection and not projection["trait"]["path"]:
        for _, predicate in map(tagged, predicates):
            if predicate.get("type") == projection["self_type"]:
                for kind, bound in map(tagged, predicate["bounds"]):
                    if kind == "trait_bound" and bound["trait"]["id"] == projection["trait"]["id"]:
                        return {"qualified_path": {**projection, "trait": bound["trait"]}}
    return subject


def without_constraints(trait: Json) -> Json:
    arguments = trait["args"] and {"angle_bracketed": {**trait["args"]["angle_bracketed"], "constraints": []}}
    return {**trait, "args": arguments}


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return text and f"<{text}>"


@dataclass
class Generics:
    parameters: list[str] = field(default_factory=list)
    predicates: list[str] = field(default_factory=list)

    def __add__(self, other: Generics) -> Generics:
        return Generics(self.parameters + other.parameters, self.predicates + other.predicates)

    def declaration(self) -> str:
        return angled(sorted(self.parameters, key=lambda parameter: not parameter.startswith("'")))

    def names(self) -> list[str]:
        return [parameter.removeprefix("const ").split(":")[0] for parameter in self.parameters]

    def where(self) -> str:
        return " where " + ", ".join(self.predicates) if self.predicates else ""


@dataclass
class Printer:
    api: Api
    crate: Crate
    substitutions: dict[str, str] = field(default_factory=dict)
    elided_lifetime: str = "'_"

    def with_self(self, name: str) -> Printer:
        return replace(self, substitutions={"Self": name})

    def lifetime(self, name: str | None) -> str:
        return self.elided_lifetime if name is None or name == "'_" else self.substitutions.get(name, name)

    def type(self, value: Json) -> str:
        kind, inner = tagged(value)
        if kind == "resolved_path":
            return self.path(inner)
        if kind in ("generic", "primitive"):
            return "!" if inner == "never" else self.substitutions.get(inner, str(inner))
        if kind == "tuple":
            return f"({', '.join(map(self.type, inner))}{',' * (len(inner) == 1)})"
        if kind == "slice":
            return f"[{self.type(inner)}]"
        if kind == "array":
            return f"[{self.type(inner['type'])}; {inner['len']}]"
        if kind == "borrowed_ref":
            target = self.type(inner["type"])
            if target.startswith(("dyn ", "impl ")) and "+" in target:
                target = f"({target})"
            lifetime = f"{self.lifetime(inner['lifetime'])} ".removeprefix("'_ ")
            return f"&{lifetime}{'mut ' * inner['is_mutable']}{target}"
        if kind == "impl_trait":
            return f"impl {self.bounds(inner)}"
        if kind == "dyn_trait":
            outlives = [self.lifetime(inner["lifetime"])] if inner["lifetime"] else []
            return "dyn " + " + ".join([*map(self._trait_bound, inner["traits"]), *outlives])
        if kind == "function_pointer":
            inputs = [parameter for _, parameter in inner["sig"]["inputs"]]
            return f"{self._binder(inner)}fn{self._callable(inputs, inner['sig']['output'])}"
        if kind == "qualified_path":
            owner = self.type(inner["self_type"])
            if inner["trait"] and inner["trait"]["path"]:
                owner = f"<{owner} as {self.path(without_constraints(inner['trait']))}>"
            return f"{owner}::{inner['name']}{angled(self._arguments(inner['args']))}"
        raise NotImplementedError(f"a type of kind {kind}")

    def path(self, value: Json, constraints: Iterable[str] = ()) -> str:
        key, arguments = self.crate.key(value["id"]), value["args"]
        if not key[1].startswith("semel"):
            name = foreign_path(key[1])
        elif key in self.api.paths:
            name = self.api.paths[key][0]
        elif key[0] == "type_alias" and key in self.api.items:
            alias = self.api.items[key]
            names = [parameter["name"] for parameter in alias.inner["generics"]["params"]]
            substitutions = dict(zip(names, self._arguments(arguments)))
            return Printer(self.api, alias.crate, substitutions).type(alias.inner["type"])
        else:
            raise Unnameable(key[1])
        if arguments and "parenthesized" in arguments:
            return name + self._callable(**arguments["parenthesized"])
        return name + angled([*self._arguments(arguments), *constraints])

    def bounds(self, values: Json) -> str:
        parts = []
        for kind, inner in map(tagged, values):
            if kind == "use":
                parts.append(f"use<{', '.join(self.lifetime(tagged(captured)[1]) for captured in inner)}>")
            else:
                parts.append(self.lifetime(inner) if kind == "outlives" else self._trait_bound(inner))
        return " + ".join(parts)

    def generics(self, value: Json) -> Generics:
        result = Generics()
        for parameter in value["params"]:
            name, (kind, inner) = parameter["name"], tagged(parameter["kind"])
            if kind == "const":
                result.parameters.append(f"const {name}: {self.type(inner['type'])}")
            elif not inner.get("is_synthetic"):
                bounds = " + ".join(inner["outlives"]) if kind == "lifetime" else self.bounds(inner["bounds"])
                result.parameters.append(f"{name}: {bounds}" if bounds else name)
        for kind, inner in map(tagged, value["where_predicates"]):
            if kind == "lifetime_predicate":
                result.predicates.append(f"{inner['lifetime']}: {' + '.join(inner['outlives'])}")
            else:
                subject = self._binder(inner) + self.type(qualified(inner["type"], value["where_predicates"]))
                result.predicates.append(f"{subject}: {self.bounds(inner['bounds'])}")
        return result

    def _arguments(self, value: Json) -> list[str]:
        if not value:
            return []
        parts = []
        for kind, inner in map(tagged, value["angle_bracketed"]["args"]):
            if kind == "const":
                parts.append(inner["expr"])
            else:
                parts.append(self.lifetime(inner) if kind == "lifetime" else self.type(inner))
        for constraint in value["angle_bracketed"]["constraints"]:
            kind, inner = tagged(constraint["binding"])
            binding = f" = {self.type(inner['type'])}" if kind == "equality" else f": {self.bounds(inner)}"
            parts.append(constraint["name"] + binding)
        return parts

    def _binder(self, value: Json) -> str:
        names = angled(parameter["name"] for parameter in value["generic_params"])
        return names and f"for{names} "

    def _trait_bound(self, value: Json) -> str:
        return self._binder(value) + ("?" if value.get("modifier") == "maybe" else "") + self.path(value["trait"])

    def _callable(self, inputs: Json, output: Json) -> str:
        nested = replace(self, elided_lifetime="'_")
        return f"({', '.join(map(nested.type, inputs))})" + (f" -> {nested.type(output)}" if output else "")
