"""Writes, for one public item, Rust that stops compiling when the item changes incompatibly."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from string import ascii_lowercase

from .rustdoc import Api, Item, Json, tagged
from .syntax import Generics, Printer, Unnameable, angled

# Unstable traits, and one that no program can usefully require.
IGNORED_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "Drop"}
# `Auto` in tests/compat/main.rs stands for these.
AUTO_TRAITS = {"Send", "Sync", "Unpin", "UnwindSafe", "RefUnwindSafe"}
# Async functions whose future is not Send, which rustdoc doesn't say.
NOT_SEND = {"<wal::Writer>::arrived"}


def function(generics: Generics, parameters: str, output: str, body: str, name: str = "f") -> str:
    return f"fn {name}{generics.declaration()}({parameters}){output and ' -> ' + output}{generics.where()} {{ {body} }}"


def escaped(name: str) -> str:
    return f"r#{name}" if name in ("type", "match", "ref", "final", "in", "move") else name


class Checks:
    def __init__(self, api: Api, item: Item, paths: list[str]) -> None:
        self.item = item
        self.path, *self.aliases = paths
        self.printer = Printer(api, item.crate)
        self.lines: list[str] = []

    def generate(self) -> list[str]:
        with self._nameable(self.path):
            if self.item.kind in ("function", "constant", "static"):
                self._value(self.printer, self.item, self.path, Generics())
            elif self.item.kind in ("struct", "enum", "type_alias"):
                self._type()
            elif self.item.kind == "trait":
                self._trait()
        return self.lines

    @contextmanager
    def _nameable(self, what: str) -> Iterator[None]:
        try:
            yield
        except Unnameable as error:
            self.lines.append(f"// Not pinned: {what}, because {error} is not exported.")

    def _type_or_inferred(self, printer: Printer, value: Json, what: str) -> str:
        with self._nameable(what):
            return printer.type(value)
        return "_"

    def _value(self, printer: Printer, item: Item, path: str, generics: Generics) -> None:
        with self._nameable(path):
            if item.kind == "function":
                self._call(printer, item.inner, path, generics)
            elif item.kind != "assoc_type":
                declared = replace(printer, elided_lifetime="'static").type(item.inner["type"])
                if item.kind == "static":
                    declared, path = f"&'static {declared}", f"&{path}"
                self.lines.append("const " + function(generics, "", declared, path))

    def _call(self, printer: Printer, inner: Json, path: str, outer: Generics) -> None:
        inputs, result = inner["sig"]["inputs"], inner["sig"]["output"]
        own = printer.generics(inner["generics"])
        generics = outer + own
        types = [self._type_or_inferred(printer, value, f"`{name}` of {path}") for name, value in inputs]
        # A free function has no `&self` to take elided lifetimes from.
        receiver = inputs[0][1].get("borrowed_ref") if inputs and inputs[0][0] == "self" else None
        if receiver:
            printer = replace(printer, elided_lifetime=receiver["lifetime"] or "'this")
        output = self._type_or_inferred(printer, result, f"the result of {path}") if result else ""
        if "'this" in output:
            generics += Generics(["'this"])
            types[0] = "&'this " + types[0][1:]

        named = list(zip(ascii_lowercase, types))
        explicit = angled(name for name in own.names() if not name.startswith("'"))
        arguments = ", ".join("any()" if declared == "_" else name for name, declared in named)
        call, qualifier = f"{path}{explicit and '::' + explicit}({arguments})", "const " * inner["header"]["is_const"]
        if inner["header"]["is_async"]:
            # Whether a generic function's future is Send depends on its arguments.
            concrete = all(name.startswith("'") for name in generics.names()) and "impl " not in "".join(types)
            call, qualifier = f"send({call}).await" if concrete and path not in NOT_SEND else f"{call}.await", "async "
        if output == "_":
            call, output = f"{call};", ""
        parameters = ", ".join(f"{name}: {declared}" for name, declared in named if declared != "_")
        self.lines.append(qualifier + function(generics, parameters, output, call))

    def _type(self) -> None:
        item = self.item
        generics = self.printer.generics(item.inner["generics"])
        arguments = angled(generics.names())
        name = self.path + arguments
        body = [f"is!(v, {alias}{arguments});" for alias in self.aliases]
        if item.kind == "type_alias":
            body.append(f"is!(v, {self.printer.type(item.inner['type'])});")
        elif item.kind == "struct":
            body += self._fields(item, self.path, name)
        else:
            body += self._variants(name)
        if body:
            self.lines.append(function(generics, f"v: &{name}", "", " ".join(body)))
        if item.kind != "type_alias":
            self._impls(item.children("impls"))

    def _variants(self, owner: str) -> Iterator[str]:
        variants = self.item.children("variants")
        yield f"use {self.path} as This;"
        if self.item.exhaustive and all(variant.inner["kind"] == "plain" for variant in variants):
            values, value = [], -1
            for variant in variants:
                explicit = variant.inner["discriminant"]
                value = int(explicit["value"]) if explicit else value + 1
                values.append(f"{variant.name} = {value}")
            yield f"discriminants!(v, This: {', '.join(values)});"
            return
        if self.item.exhaustive:
            yield f"variants!(v, This: {', '.join(variant.name for variant in variants)});"
        for variant in variants:
            yield from self._fields(variant, f"This::{variant.name}", owner)

    def _fields(self, item: Item, path: str, owner: str) -> Iterator[str]:
        kind, inner = tagged(item.inner["kind"])
        if inner is None:
            yield f"unit!(v, {path});" if item.exhaustive else f"some_fields!(v, {path} {{}});"
            return
        members, private = (
            (inner, None in inner) if kind == "tuple" else (inner["fields"], inner["has_stripped_fields"])
        )
        fields = []
        for member in (item.crate.item(member) for member in members if member is not None):
            what = f"the type of `{member.name}` in {owner}"
            declared = self._type_or_inferred(self.printer.with_self(owner), member.inner, what)
            fields.append(f"{escaped(member.name)}: {declared}")
        if fields or not private:
            macro = "fields" if item.exhaustive and not private else "some_fields"
            yield f"{macro}!(v, {path} {{ {', '.join(fields)} }});"

    def _impls(self, impls: list[Item]) -> None:
        # One line for all traits that a type implements under the same conditions.
        groups: dict[str, set[str]] = {}
        for impl in impls:
            trait = impl.inner["trait"]
            if impl.inner["blanket_impl"] or impl.inner["is_negative"]:
                continue
            if trait and trait["path"].split("::")[-1] in IGNORED_TRAITS:
                continue
            with self._nameable(f"an impl that involves {self.path}"):
                owner = self.printer.type(impl.inner["for"])
                printer = self.printer.with_self(owner)
                generics = printer.generics(impl.inner["generics"])
                members = impl.children("items")
                if not trait:
                    for member in members:
                        self._value(printer, member, f"<{owner}>::{escaped(member.name)}", generics)
                    continue
                constraints = []
                for member in members:
                    if member.kind == "assoc_type":
                        with self._nameable(f"{owner}::{member.name}"):
                            constraints.append(f"{member.name} = {printer.type(member.inner['type'])}")
                bound = replace(printer, elided_lifetime="'any").path(trait, constraints)
                bound = "for<'any> " * ("'any" in bound) + bound
                groups.setdefault(function(generics, f"v: {owner}", "impl @", "v"), set()).add(bound)
        for line, bounds in groups.items():
            short = bounds - AUTO_TRAITS | {"Auto"} if bounds >= AUTO_TRAITS else bounds
            self.lines.append(line.replace("@", " + ".join(sorted(short))))

    def _trait(self) -> None:
        item, printer = self.item, self.printer.with_self("This")
        generics = printer.generics(item.inner["generics"])
        name = self.path + angled(generics.names())
        implementor = generics + Generics([f"This: {name}"])
        members = item.children("items")
        for member in members:
            self._value(printer, member, f"<This as {name}>::{escaped(member.name)}", implementor)
        if item.inner["bounds"]:
            self.lines.append(function(implementor, "v: This", f"impl {printer.bounds(item.inner['bounds'])}", "v"))
        if item.inner["is_dyn_compatible"] and all(member.kind != "assoc_type" for member in members):
            self.lines.append(function(generics, f"_: &dyn {name}", "", ""))
        impls = item.children("implementations")
        self._impls(impls)
        # A second impl would overlap with one for every type.
        if not any("generic" in impl.inner["for"] and not impl.inner["items"] for impl in impls):
            self._implement(name, generics)

    def _implement(self, trait: str, generics: Generics) -> None:
        """Implements only the required items, for a type of which only the supertraits are known."""
        printer, body = self.printer, []
        own = Generics(["Unknown"], [f"Self: {printer.bounds(self.item.inner['bounds'])}"])
        for member in self.item.children("items"):
            inner = member.inner
            if member.kind == "assoc_type":
                own.parameters.append(f"Its{member.name}: {printer.bounds(inner['bounds'])}")
                body.append(f"type {member.name} = Its{member.name};")
            elif member.kind == "assoc_const" and inner["value"] is None:
                body.append(f"const {member.name}: {printer.type(inner['type'])} = any();")
            elif member.kind == "function" and not inner["has_body"]:
                inputs, result = inner["sig"]["inputs"], inner["sig"]["output"]
                parameters = ", ".join(f"{name if name == 'self' else '_'}: {printer.type(of)}" for name, of in inputs)
                output = printer.type(result) if result else ""
                value = "async { any() }" if output.startswith("impl Future") else "any()"
                method = function(printer.generics(inner["generics"]), parameters, output, value, escaped(member.name))
                body.append("async " * inner["header"]["is_async"] + method)
        generics += own
        head = f"impl{generics.declaration()} {trait} for User<({', '.join(own.names())},)>{generics.where()}"
        self.lines.append("\n    ".join([head + " {", *body]) + "\n}")
