"""Two Syncthing instances on loopback that share a directory over a slow link. Everything that contacts other hosts is off."""

import os
import subprocess
from contextlib import ExitStack, contextmanager

from tests.support.connect import free_port, wait_for_port

CONFIGURATION = """<configuration version="36">
<folder id="share" path="{share}" fsWatcherEnabled="true" fsWatcherDelayS="{delay_s}">
<device id="{own}"/><device id="{peer}"/></folder>
<device id="{own}"/><device id="{peer}"><address>{address}</address></device>
<gui enabled="false"/>
<options>
<listenAddress>tcp://127.0.0.1:{port}</listenAddress>
<globalAnnounceEnabled>false</globalAnnounceEnabled><localAnnounceEnabled>false</localAnnounceEnabled>
<relaysEnabled>false</relaysEnabled><natEnabled>false</natEnabled><stunKeepaliveStartS>0</stunKeepaliveStartS>
<urAccepted>-1</urAccepted><crashReportingEnabled>false</crashReportingEnabled><autoUpgradeIntervalH>0</autoUpgradeIntervalH>
</options></configuration>"""


@contextmanager
def syncthing_pair(root, link, delay_s):
    """Yield the two directories. `link` may be None. `delay_s` replaces the default wait of ten seconds after an event."""
    homes, ids, address = [root / "first", root / "second"], [], "dynamic"
    env = {"HOME": str(root), "PATH": os.environ["PATH"], "STNOUPGRADE": "1"}
    for home in homes:
        (home / "share/.stfolder").mkdir(parents=True)
        subprocess.run(
            ["syncthing", "generate", f"--home={home}", "--skip-port-probing"], env=env, check=True, capture_output=True
        )
        ids.append(subprocess.check_output(["syncthing", f"--home={home}", "--device-id"], env=env, text=True).strip())
    with ExitStack() as stack:
        for home, own, peer in zip(homes, ids, ids[::-1], strict=True):
            values = {"share": home / "share", "own": own, "peer": peer, "address": address, "port": free_port()}
            (home / "config.xml").write_text(CONFIGURATION.format(**values, delay_s=delay_s))
            command, log = (
                ["syncthing", f"--home={home}", "--no-browser", "--no-restart"],
                stack.enter_context((home / "log").open("w")),
            )
            process = stack.enter_context(subprocess.Popen(command, env=env, stdout=log, stderr=log))
            stack.callback(process.terminate)
            wait_for_port(values["port"], process)
            address = f"tcp://127.0.0.1:{stack.enter_context(link.relayed(values['port'])) if link else values['port']}"
        yield [home / "share" for home in homes]
