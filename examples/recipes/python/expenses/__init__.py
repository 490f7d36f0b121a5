"""A Django application with a timer, an approval by a person and a status page."""
