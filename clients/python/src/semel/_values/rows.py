"""The ORM state of SQLModel rows. SQLAlchemy is imported only for a class that it has mapped."""

from __future__ import annotations

from typing import Any

from .models import is_model
from .plain import state_of as state_of


def is_row_class(kind: type) -> bool:
    return is_model(kind) and state_of(kind) is not None


def is_saved(value: Any) -> bool:
    """Whether it is a row that has been inserted or loaded."""
    return is_row_class(type(value)) and getattr(state_of(value), "has_identity", False)


def load_columns(row: Any) -> None:
    """Loads what a commit or a server default has expired, which would otherwise be missing from the fields."""
    state = state_of(row)
    for name in state.expired_attributes.intersection(state.mapper.column_attrs.keys()):
        getattr(row, name)


def loaded_relationships(row: Any) -> dict[str, Any]:
    return {name: vars(row)[name] for name in state_of(row).mapper.relationships.keys() if name in vars(row)}


def instrument(row: Any) -> None:
    """Gives a row from `model_construct` the state that its relationships and a session need."""
    manager = state_of(type(row)).class_manager
    manager.mapper.registry.configure(cascade=True)
    if not manager.has_state(row):
        manager.setup_instance(row)


def detach(row: Any, related: dict[str, Any], unloaded: set[str]) -> None:
    """Makes it a copy of a saved row. What it lacks then raises or loads, and never reads as empty."""
    from sqlalchemy.orm import attributes, make_transient_to_detached

    for name in unloaded.intersection(state_of(row).mapper.column_attrs.keys()):
        vars(row).pop(name, None)  # `merge` would write the field's default over a deferred column.
    make_transient_to_detached(row)
    for name, value in related.items():
        if name in state_of(row).mapper.relationships:
            attributes.set_committed_value(row, name, value)


def load_through(session: Any, row: Any) -> None:
    """Lets a replayed row load its relationships. It stays out of the identity map, where it would hide newer data."""
    for name in loaded_relationships(row):
        del vars(row)[name]
    session.enable_relationship_loading(row)
