"""Recognise and measure audio, and word its transcript. No I/O."""
