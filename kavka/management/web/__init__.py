"""Server-rendered pages of the web console, with one module per section."""
