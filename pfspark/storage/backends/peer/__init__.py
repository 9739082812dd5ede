"""The backend for a peer whose files the driver can open. It only reads, and every request may cross a slow link."""
