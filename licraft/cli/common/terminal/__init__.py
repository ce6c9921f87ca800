"""Tables, messages, prompts and error reports. Nothing here knows about seats."""
