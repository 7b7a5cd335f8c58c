"""Propagate ECN between the frames of a batch and the outer IP header of its datagrams (RFC 6040). No I/O.

The sender copies the frames' ECN field to the outer header. The receiver applies the outer header's *mark*, CE or
ECT(1), to the frames. The mark of a batch is the bitwise OR of its fragments' marks, so CE wins (RFC 3168, 5.3).
The DSCP is not copied.

    inner \\ mark    ECT(1)     CE
    Not-ECT         Not-ECT    drop
    ECT(0)          ECT(1)     CE
    ECT(1)          ECT(1)     CE
    CE              CE         CE

A frame that is not IP has no ECN field, and is delivered unchanged. `fast_path.c` implements the same rules.
"""

from weave.net.sleeve.limits import TAP_HEADER
from weave.net.sleeve.protocol.wire import RECORD_HEAD, RECORD_LENGTH
from weave.system.checksum import checksum

NOT_ECT = 0
ECT_1 = 1
ECT_0 = 2
CE = 3
_IP_AT = RECORD_HEAD + TAP_HEADER + 14
_MIN_IP_RECORD_BYTES = _IP_AT + 20
_CHECKSUM = slice(_IP_AT + 10, _IP_AT + 12)
_IPV4_SHIFT = 0
_SHIFT_BY_ETHERTYPE = {0x0800: _IPV4_SHIFT, 0x86DD: 4}
"""The position of the ECN field in the second byte of the IP header."""
_record_length = RECORD_LENGTH.unpack_from


def mark_of(traffic_class: int) -> int:
    """Return the mark in an outer header's TOS or traffic class: CE, ECT(1), or 0 if the frames stay unchanged."""
    return traffic_class & CE if traffic_class & ECT_1 else 0


def outer_ecn(batch: memoryview) -> int:
    """Return the ECN field for the datagrams of a batch: that of its frames if they agree, and otherwise Not-ECT."""
    common = NOT_ECT
    start = 0
    while start < len(batch):
        end = start + RECORD_HEAD + _record_length(batch, start)[0]
        shift = _ecn_shift(batch, start, end)
        ecn = NOT_ECT if shift is None else batch[start + _IP_AT + 1] >> shift & CE
        if ecn == NOT_ECT or (start and ecn != common):
            return NOT_ECT
        common = ecn
        start = end
    return common


def apply_mark(batch: memoryview, mark: int) -> tuple[bytearray, int]:
    """Return a batch with the mark applied to its frames, and the number of frames that were dropped.

    A truncated last frame is kept, so that the caller rejects it as in any other batch.
    """
    marked = bytearray()
    dropped = 0
    start = 0
    while start + RECORD_HEAD <= len(batch):
        end = start + RECORD_HEAD + _record_length(batch, start)[0]
        if end > len(batch):
            break
        record = bytearray(batch[start:end])
        if _mark_record(record, mark):
            marked += record
        else:
            dropped += 1
        start = end
    return marked + batch[start:], dropped


def _mark_record(record: bytearray, mark: int) -> bool:
    """Apply a mark to one frame in place; return False if the frame must be dropped."""
    shift = _ecn_shift(record, 0, len(record))
    if shift is None:
        return True
    inner = record[_IP_AT + 1] >> shift & CE
    if inner == NOT_ECT:
        return mark != CE
    if inner in (CE, mark):
        return True
    previous_word = record[_IP_AT : _IP_AT + 2]
    record[_IP_AT + 1] ^= (inner ^ mark) << shift
    if shift == _IPV4_SHIFT:
        # An incremental update (RFC 1624) keeps a wrong checksum wrong.
        complements = bytes(byte ^ 0xFF for byte in record[_CHECKSUM] + previous_word)
        record[_CHECKSUM] = checksum(complements + record[_IP_AT : _IP_AT + 2]).to_bytes(2)
    return True


def _ecn_shift(batch: memoryview | bytearray, start: int, end: int) -> int | None:
    """Return the position of the ECN field in the frame between two offsets; None if the frame is not IP."""
    if end - start < _MIN_IP_RECORD_BYTES:
        return None
    return _SHIFT_BY_ETHERTYPE.get(batch[start + _IP_AT - 2] << 8 | batch[start + _IP_AT - 1])
