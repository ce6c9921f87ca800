"""Alert definitions: codes and duplicate detection."""
