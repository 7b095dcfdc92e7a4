"""Measure the audio that a container holds, without decoding it. No I/O.

Headers and timestamps are wrong in files that were cut, joined or streamed, so they are checked
against the content. Each reader returns seconds, and raises one of `UNKNOWN` if it cannot tell.
"""

import struct
from collections.abc import Iterator
from typing import Final

UNKNOWN: Final = (struct.error, ValueError, LookupError, ZeroDivisionError)
OPUS_RATE_HZ: Final = 48_000  # of an Opus stream's positions, whatever was recorded
SEGMENTS_MAX: Final = 500_000  # of an Ogg file: over two hours of speech
ITEMS_MAX: Final = 10_000  # chunks, boxes or frame headers that one search reads

# ---- Ogg (RFC 3533), with Opus (RFC 7845) or Vorbis -------------------------------------------

_OGG_PAGE: Final = b"OggS\0"
_OGG_HEADER: Final = struct.Struct("<5xBqI8xB")
_CONTINUED: Final = 1
_FIRST_PAGE: Final = 2
_FULL_SEGMENT: Final = 255
# By a packet's configuration number: SILK, hybrid and CELT.
_OPUS_FRAME_SAMPLES: Final = (480, 960, 1920, 2880) * 3 + (480, 960) * 2 + (120, 240, 480, 960) * 4


class _OggStream:
    """Counts the samples in packets. A page's position may include an offset or a gap."""

    def __init__(self, serial: int, header: bytes) -> None:
        self.serial = serial
        self._is_opus = header.startswith(b"OpusHead")
        self._samples = 0
        self._offsets: list[int] = []  # of each audio page's position from the count
        if self._is_opus:
            self._rate_hz = OPUS_RATE_HZ
            self._headers_left = 2
            self._skipped = int.from_bytes(header[10:12], "little")
            self._padding_max = max(_OPUS_FRAME_SAMPLES)
        elif header.startswith(b"\x01vorbis"):
            self._rate_hz = int.from_bytes(header[12:16], "little")
            self._headers_left = 3
            self._skipped = 0
            long_exponent, short_exponent = divmod(header[28], 16)
            self._blocks = (1 << short_exponent, 1 << long_exponent)  # samples, by mode
            self._padding_max = 2 * self._blocks[1]
        else:
            raise ValueError("another codec")

    def add_page(self, position: int, packets: list[bytes]) -> None:
        for packet in packets:
            if self._headers_left:
                self._headers_left -= 1
            elif packet:
                self._samples += self._count_samples(packet)
        if self._samples and position != -1:
            self._offsets.append(position - self._samples)

    def _count_samples(self, packet: bytes) -> int:
        if not self._is_opus:  # encoders use mode 0 for short blocks, and 1 for long ones
            mode = (packet[0] >> 1) & 1
            return self._blocks[mode] // 2
        # The first byte has the configuration number and a code for the number of frames.
        configuration = packet[0] >> 3
        code = packet[0] & 0b11
        if code == 0:
            frames = 1
        elif code == 3:
            frames = packet[1] & 0b11_1111
        else:
            frames = 2
        return frames * _OPUS_FRAME_SAMPLES[configuration]

    def measure_s(self) -> float:
        # The last page's position omits the padding, so its offset is lower than the first's.
        start = self._offsets[0] if len(self._offsets) > 1 else 0
        padding = start - self._offsets[-1]
        if abs(padding) > self._padding_max:
            if not self._is_opus:
                raise ValueError("the positions do not confirm the Vorbis modes")
            padding = 0
        return (self._samples - self._skipped - padding) / self._rate_hz


def read_ogg_s(body: bytes) -> float:
    """Chained streams add up. Parallel ones have no single length."""
    streams: list[_OggStream] = []
    for flags, position, serial, packets in _read_pages(body):
        if flags & _FIRST_PAGE:
            streams.append(_OggStream(serial, packets[0]))
        if serial != streams[-1].serial:
            raise ValueError("parallel streams")
        streams[-1].add_page(position, packets)
    return sum(stream.measure_s() for stream in streams)


def _read_pages(body: bytes) -> Iterator[tuple[int, int, int, list[bytes]]]:
    """Yield each whole page's flags, position and serial, and its packets' first segments."""
    at = 0
    segments = 0
    while body.startswith(_OGG_PAGE, at) and at + _OGG_HEADER.size <= len(body):
        flags, position, serial, count = _OGG_HEADER.unpack_from(body, at)
        segments += 1 + count
        if segments > SEGMENTS_MAX:
            raise ValueError("too many segments")
        at += _OGG_HEADER.size + count
        packets = []
        is_continued = flags & _CONTINUED
        for size in body[at - count : at]:
            if not is_continued:
                packets.append(body[at : at + size])
            is_continued = size == _FULL_SEGMENT
            at += size
        if at <= len(body):
            yield flags, position, serial, packets
    if body.find(_OGG_PAGE, at + 1) >= 0:
        raise ValueError("a damaged page")


# ---- WAV --------------------------------------------------------------------------------------

_EXTENSIBLE: Final = 0xFFFE
_SAMPLE_FORMATS: Final = (1, 3, 6, 7)  # integer, float, A-law and mu-law
_BLOCK_FORMATS: Final = (2, 0x11, 0x31)  # ADPCM and GSM, which state their samples per block


def read_wav_s(body: bytes) -> float:
    """A streamed file states no size, or the largest."""
    header, _ = _find_chunk(body, b"fmt ")
    start, size = _find_chunk(body, b"data")
    codec, rate_hz, block_bytes = struct.unpack_from("<H2xI4xH", body, header)
    block_samples = 1
    if codec in _BLOCK_FORMATS:
        (block_samples,) = struct.unpack_from("<H", body, header + 18)
    else:
        if codec == _EXTENSIBLE:
            (codec,) = struct.unpack_from("<H", body, header + 24)
        if codec not in _SAMPLE_FORMATS:
            raise ValueError("the bit rate may vary")
    blocks = min(size or len(body), len(body) - start) / block_bytes
    return float(blocks * block_samples / rate_hz)


def _find_chunk(body: bytes, wanted: bytes) -> tuple[int, int]:
    """Return the offset and the stated size of a chunk's content."""
    at = 12  # after "RIFF", the size and "WAVE"
    for _ in range(ITEMS_MAX):
        name, size = struct.unpack_from("<4sI", body, at)
        if name == wanted:
            return at + 8, size
        at += 8 + size + size % 2  # a chunk is padded to an even size
    raise ValueError("too many chunks")


# ---- FLAC (RFC 9639) --------------------------------------------------------------------------

_FLAC_BLOCKS: Final = (0, 192, 576, 1152, 2304, 4608, 0, 0, *(256 << power for power in range(8)))
_FLAC_HEADER_MAX_BYTES: Final = 16


def read_flac_s(body: bytes) -> float:
    """Measure from the first frame to the last. A cut file keeps the original's header."""
    if body.count(body[:8]) > 1:
        raise ValueError("joined files")
    block, bits = struct.unpack_from(">H6xQ", body, 10)
    rate_hz = bits >> 44  # the first 20 bits
    start = _skip_flac_metadata(body)
    first = body[start : start + _FLAC_HEADER_MAX_BYTES]
    first_sample = _read_flac_frame(first, block).start
    at = len(body)
    for _ in range(ITEMS_MAX):
        at = body.rindex(first[:2], start, at)
        last = body[at : at + _FLAC_HEADER_MAX_BYTES]
        try:
            is_same_rate = (last[2] & 0x0F) == (first[2] & 0x0F)
            is_same_depth = (last[3] & 0x0F) == (first[3] & 0x0F)
            if is_same_rate and is_same_depth:
                samples = _read_flac_frame(last, block).stop - first_sample
                return float(samples / rate_hz)
        except (ValueError, IndexError):  # samples that look like a frame's start
            continue
    raise ValueError("no last frame")


def _skip_flac_metadata(body: bytes) -> int:
    """Return the offset of the first frame. A block starts with a flag byte and a 3-byte size."""
    at = 4  # after "fLaC"
    for _ in range(ITEMS_MAX):
        is_last = body[at] & 0x80
        at += 4 + int.from_bytes(body[at + 1 : at + 4])
        if is_last:
            return at
    raise ValueError("too much metadata")


def _read_flac_frame(header: bytes, block: int) -> range:
    """Return the numbers of a frame's samples. Its own number is coded like UTF-8."""
    leading_ones = 8 - (header[4] ^ 0xFF).bit_length()
    at = 4 + max(1, leading_ones)
    number = header[4] & (0x7F >> leading_ones)
    for byte in header[5:at]:
        number = (number << 6) | (byte & 0x3F)
    # Some codes mean that the block size, or the rate, follows in one or two bytes.
    size_code, rate_code = divmod(header[2], 16)
    size_bytes = {6: 1, 7: 2}.get(size_code, 0)
    size = _FLAC_BLOCKS[size_code] or int.from_bytes(header[at : at + size_bytes]) + 1
    at += size_bytes + {12: 1, 13: 2, 14: 2}.get(rate_code, 0)
    if header[:2] not in (b"\xff\xf8", b"\xff\xf9") or _compute_crc8(header[:at]) != header[at]:
        raise ValueError("not a frame")
    has_variable_blocks = header[1] & 1  # then the number counts samples, not frames
    start = number if has_variable_blocks else number * block
    return range(start, start + size)


def _compute_crc8(data: bytes) -> int:
    crc = 0
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc <<= 1
            if crc & 0x100:
                crc ^= 0x107
    return crc


# ---- MP4 --------------------------------------------------------------------------------------

_EMPTY_EDIT: Final = -1  # a delay before the track starts


def read_mp4_s(body: bytes) -> float:
    """Measure the only sound track. The tables of a fragmented file omit its fragments."""
    file = memoryview(body)
    [movie] = _find_boxes(file, b"moov")
    if _find_boxes(movie, b"mvex") or not _find_boxes(file, b"mdat"):
        raise ValueError("fragmented or cut short")
    [track] = filter(_is_sound, _find_boxes(movie, b"trak"))
    ticks_per_s = _read_timescale(track, b"mdia", b"mdhd")
    [table] = _find_boxes(track, b"mdia", b"minf", b"stbl", b"stts")
    ticks = 0
    for frames, frame_ticks in struct.iter_unpack(">II", table[8:]):
        if frame_ticks > ticks_per_s:
            raise ValueError("a gap in the timestamps")
        ticks += frames * frame_ticks
    length_s = ticks / ticks_per_s
    for table in _find_boxes(track, b"edts", b"elst"):
        version = table[0]  # version 1 has 64-bit times
        edits = struct.iter_unpack(">Qq4x" if version else ">Ii4x", table[8:])
        [(played, start)] = (edit for edit in edits if edit[1] != _EMPTY_EDIT)
        length_s -= start / ticks_per_s
        if played:
            length_s = min(length_s, played / _read_timescale(movie, b"mvhd"))
    return length_s


def _is_sound(track: memoryview) -> bool:
    return any(bytes(box[8:12]) == b"soun" for box in _find_boxes(track, b"mdia", b"hdlr"))


def _read_timescale(parent: memoryview, *path: bytes) -> int:
    [header] = _find_boxes(parent, *path)
    version = header[0]  # version 1 has 64-bit times before the timescale
    (ticks_per_s,) = struct.unpack_from(">I", header, 20 if version else 12)
    return int(ticks_per_s)


def _find_boxes(parent: memoryview, wanted: bytes, *below: bytes) -> list[memoryview]:
    """Return the contents of the boxes at a path."""
    boxes: list[memoryview] = []
    for _ in range(ITEMS_MAX):
        if len(parent) < 8:
            return boxes
        size, name = struct.unpack_from(">I4s", parent)
        start = 8
        if size == 1:  # a 64-bit size follows
            (size,) = struct.unpack_from(">Q", parent, start)
            start = 16
        size = size or len(parent)  # 0 means up to the end
        if not start <= size <= len(parent):
            raise ValueError("cut short")
        if name == wanted:
            content = parent[start:size]
            if below:
                boxes += _find_boxes(content, *below)
            else:
                boxes.append(content)
        parent = parent[size:]
    raise ValueError("too many boxes")
