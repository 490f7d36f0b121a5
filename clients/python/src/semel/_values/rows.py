"""The ORM state of SQLModel rows. SQLAlchemy is imported only for a class that it has mapped."""

from __future__ import annotations

from typing import Any

from .models import is_model


def is_row_class(kind: type) -> bool:
    return hasattr(kind, "_sa_class_manager") and is_model(kind)


def is_saved(value: Any) -> bool:
    """Whether it is a row that has been inserted or loaded."""
    state = getattr(value, "_sa_instance_state", None) if is_row_class(type(value)) else None
    return state is not None and state.has_identity


def load_columns(row: Any) -> None:
    """Loads what a commit or a server default has expired, which would otherwise be missing from the fields."""
    state = row._sa_instance_state
    for name in state.expired_attributes.intersection(state.mapper.column_attrs.keys()):
        getattr(row, name)


def loaded_relationships(row: Any) -> dict[str, Any]:
    return {name: vars(row)[name] for name in row._sa_instance_state.mapper.relationships.keys() if name in vars(row)}  # noqa: SIM118


def instrument(row: Any) -> None:
    """Gives a row from `model_construct` the state that its relationships and a session need."""
    manager = type(row)._sa_class_manager
    manager.mapper.registry.configure(cascade=True)
    if "_sa_instance_state" not in vars(row):
        manager.setup_instance(row)


def detach(row: Any, related: dict[str, Any]) -> None:
    """Makes it a copy of a saved row. A relationship that it lacks then raises or loads, and never reads as empty."""
    from sqlalchemy.orm import attributes, make_transient_to_detached

    make_transient_to_detached(row)
    for name, value in related.items():
        if name in row._sa_instance_state.mapper.relationships:
            attributes.set_committed_value(row, name, value)


def load_through(session: Any, row: Any) -> None:
    """Lets a replayed row load its relationships. It stays out of the identity map, where it would hide newer data."""
    for name in loaded_relationships(row):
        del vars(row)[name]
    session.enable_relationship_loading(row)
