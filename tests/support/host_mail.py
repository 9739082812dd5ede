"""Small mailboxes, and their import at a host."""

import mailbox


def write_mailbox(path, *subjects):
    box = mailbox.mbox(path)
    for subject in subjects:
        box.add(f"From: a@example.org\nSubject: {subject}\nMessage-ID: <{subject}@example.org>\n\n{subject}\n")
    box.close()
    return path


def import_mail(sites, store, folder, path):
    """Import a mailbox, and return the numbers of posted and of already known emails."""
    counts = sites[sites.declared["stores"][store]["host"]].import_mail(path, store, folder, at=sites.now)
    return counts["posted"], counts["known"]
