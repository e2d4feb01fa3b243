"""The adapter for pydantic-ai, and the recipes for other agent frameworks."""
