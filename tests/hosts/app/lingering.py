"""Keeps a Celery child alive after its shutdown signal, as its master does when it is slow to end it."""

import time

from celery.signals import worker_process_shutdown

worker_process_shutdown.connect(lambda **_: time.sleep(3), weak=False)
