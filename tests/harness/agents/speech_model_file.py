"""Download whisper-tiny (OpenAI, Apache-2.0) and write it to a file for whisper.cpp."""

import json
import struct
import sys
from pathlib import Path

import numpy as np
from huggingface_hub import hf_hub_download
from safetensors.numpy import load_file

MODEL = "openai/whisper-tiny"
MAGIC = 0x67676D6C
SHAPE = (
    "vocab_size max_source_positions d_model encoder_attention_heads encoder_layers "
    "max_target_positions d_model decoder_attention_heads decoder_layers num_mel_bins"
)
# Applied in this order to the name of each tensor.
RENAMES = {
    "model.": "", "layers": "blocks", "self_attn_layer_norm": "attn_ln",
    "encoder_attn_layer_norm": "cross_attn_ln", "final_layer_norm": "mlp_ln",
    "encoder.layer_norm": "encoder.ln_post", "decoder.layer_norm": "decoder.ln",
    "self_attn": "attn", "encoder_attn": "cross_attn", "q_proj": "query", "k_proj": "key",
    "v_proj": "value", "out_proj": "out", "fc1": "mlp.0", "fc2": "mlp.2",
    "embed_positions.weight": "positional_embedding", "embed_tokens": "token_embedding",
}  # fmt: skip


def read_json(name):
    return json.loads(Path(hf_hub_download(MODEL, name)).read_bytes())


def pack(*numbers):
    return struct.pack(f"<{len(numbers)}i", *numbers)


def encode_vocabulary():
    """The published tokens spell each unprintable byte as a character from U+0100 on."""
    printable = {*range(33, 127), *range(161, 173), *range(174, 256)}
    moved = dict(enumerate(sorted(set(range(256)) - printable), 256))
    vocabulary = read_json("vocab.json")
    yield pack(len(vocabulary))
    for token in sorted(vocabulary, key=vocabulary.get):
        yield pack(len(token)) + token.translate(moved).encode("latin-1")


def encode_tensor(name, values):
    for old, new in RENAMES.items():
        name = name.replace(old, new)
    is_half = values.ndim > 1 and "positional" not in name
    if "conv" in name and values.ndim == 1:
        values = values[:, None]
    header = pack(values.ndim, len(name), is_half, *reversed(values.shape))
    return header + name.encode() + values.astype("<f2" if is_half else "<f4").tobytes()


def main(target):
    config = read_json("config.json")
    filters = np.array(read_json("preprocessor_config.json")["mel_filters"], "<f4")
    with Path(target).open("wb") as file:
        file.write(pack(MAGIC, *(config[key] for key in SHAPE.split()), 1))
        file.write(pack(*filters.shape) + filters.tobytes())
        file.writelines(encode_vocabulary())
        file.writelines(
            encode_tensor(name, values)
            for name, values in load_file(hf_hub_download(MODEL, "model.safetensors")).items()
        )


if __name__ == "__main__":
    main(sys.argv[1])
