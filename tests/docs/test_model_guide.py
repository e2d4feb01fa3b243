"""Follows "Run a machine learning model" with the real model, which the test downloads from Hugging Face."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.compatibility.libraries.environments import python_of
from tests.docs.sections import follow

pytestmark = pytest.mark.frameworks

DOWNLOAD = """
from huggingface_hub import snapshot_download
snapshot_download("Xenova/all-MiniLM-L6-v2", allow_patterns=["tokenizer.json", "onnx/model.onnx"], max_workers=1)
"""
"""One connection serves all files, because httpcore2 2.19 cannot open another with a huge `HF_HUB_ETAG_TIMEOUT`."""


def test_a_worker_embeds_texts_and_their_producer_imports_no_model(q, tmp_path, cleanup):
    subprocess.run([python_of("model"), "-c", DOWNLOAD], check=True)
    [libraries] = Path(python_of("model")).parents[1].glob("lib/*/site-packages")
    follow("tasks/batches.md#run-a-machine-learning-model", q, tmp_path, cleanup, PYTHONPATH=str(libraries))

    producer = [sys.executable, "-c", "import embeddings, sys; print(*sys.modules)"]
    modules = subprocess.check_output(producer, cwd=tmp_path, text=True).split()
    assert {"embeddings", "minilm", "numpy"}.intersection(modules) == {"embeddings"}
