"""Read mail files into rows, and write rows to mail files.

**Messages are stored unchanged.** Each entry of an mbox has two parts:

- `raw` is the message as the file has it, including any `>From ` quoting;
- `envelope` is the `From ` line followed by the closing blank line, if any. It is null for other formats.

An mbox export joins the two and reproduces the file byte for byte. Other exports remove the quoting.

**Every message produces a row.** A message that exceeds a parsing limit or cannot be parsed is stored whole, with a reason
(`mime.Reason`) and any headers that could be extracted. `raw` is null only if the message is unreadable, empty or too large
for a row, or if it is the placeholder that an IMAP server keeps in an mbox.
"""
