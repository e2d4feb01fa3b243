"""One file of the journal tells damage from an interrupted write."""

from __future__ import annotations

import pytest

from cqueue.server.raft.data_directory import Damaged
from cqueue.server.raft.segment import HEADER_BYTES, BackgroundSync, Segment
from tests.server.raft.descriptors import open_descriptors
from tools.simulation.disk import Disk
from tools.simulation.virtual_time import World

RECORD_HEADER_BYTES = 8


def given_segment(directory, begin, size):
    """A file with two records. The second one begins at the offset `begin`, and has a payload of this size."""
    segment = Segment.create(directory, None, is_synced=True)
    segment.append(b"1" * (begin - segment.end - RECORD_HEADER_BYTES))
    segment.append(b"2" * size)
    segment.cut_off()
    segment.close()
    return segment


def flip(segment, place):
    data = bytearray(segment.path.read_bytes())
    data[place] ^= 1
    segment.path.write_bytes(data)


def test_each_byte_of_the_header_is_checked(tmp_path):
    segment = given_segment(tmp_path, 100, 10)
    for place in range(HEADER_BYTES):
        flip(segment, place)
        with pytest.raises(Damaged):
            Segment.read_header(segment.path)
        flip(segment, place)


def test_a_record_that_was_damaged_since_the_start_is_not_read_again(tmp_path):
    segment = given_segment(tmp_path, 100, 10)
    flip(segment, 110)
    with pytest.raises(Damaged):
        segment.records_again()
    segment.close()


def test_a_damaged_length_is_no_missing_sector(tmp_path):
    """The length's first two bytes are zeros, and end a sector."""
    segment = given_segment(tmp_path, 1022, 300)
    flip(segment, 1025)
    with pytest.raises(Damaged):
        list(segment.records())


@pytest.mark.parametrize(("kept", "zeros"), [(905, 0), (1024, 4)], ids=["in the header", "in the last sector"])
def test_a_record_may_be_interrupted_a_few_bytes_from_either_end(tmp_path, kept, zeros):
    segment = given_segment(tmp_path, 900, 120)
    segment.path.write_bytes(segment.path.read_bytes()[:kept] + bytes(zeros))
    assert (len(list(segment.records())), segment.end) == (1, 900)


def test_a_deleted_file_frees_its_space(tmp_path):
    before = open_descriptors()
    Segment.create(tmp_path, None, is_synced=True).delete()
    assert len(open_descriptors()) <= len(before)
    assert not list(tmp_path.iterdir())


def test_waiting_for_a_background_sync_reports_its_failure():
    disk, background = Disk(World(1)), BackgroundSync()
    with disk.in_use():
        background.begin([Segment.create(disk.path, None, is_synced=True)])
        disk.fails_sync = True
        assert background.is_busy
        with pytest.raises(OSError):
            background.wait()
    disk.crash()
