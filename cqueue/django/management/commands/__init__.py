"""The commands that cqueue adds to `manage.py`. Django names each command after its module."""
