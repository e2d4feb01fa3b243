"""Backup folders: a snapshot and all committed log entries after it, from which every later moment can be rebuilt.

`folder` has the files and their format, `archiver` writes a folder, `moments` rebuilds a state from a folder,
`losses` finds the jobs that can be brought back, and `exports` writes jobs as JSON lines.
"""
