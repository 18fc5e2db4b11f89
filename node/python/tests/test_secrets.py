"""Planted secrets never reach a friend's disk. All of them are made up."""

from friends import SCRIPT

TOKEN = "hf_" + "x" * 34
KEY = "-----BEGIN " + "PRIVATE KEY-----\\nMADE UP\\n"


def test_no_planted_secret_is_among_what_a_friend_has_stored(person):
    by_name = [".env", "secrets.yaml", ".streamlit/secrets.toml", ".huggingface/token"]
    files = dict.fromkeys([*by_name, "config.py"], f'token = "{TOKEN}"')
    files |= {"service-account.json": KEY, "cloud/robot.json": f'{{"private_key": "{KEY}"}}', "train.py": SCRIPT}
    creator = person("anna").write(**files)
    creator.run("init --out old.toml --model softmax --name of-last-week")
    (creator.folder / "old.toml").rename(creator.folder / "settings.txt")
    key = (creator.folder / "old.key").read_text().strip()
    creator.git("init")
    creator.git("add", "--force", ".")

    refused = creator.node("share --with-code -- python train.py").end(1)
    assert "config.py has a Hugging Face token" in refused and "cloud/robot.json has a private key" in refused
    share = creator.node("share --with-code --exclude config.py --exclude cloud -- python train.py")
    ticket = share.ticket()
    assert all(f"never sent: {name}" in share.said() for name in by_name)

    friend = person("ben")
    friend.node(f"join {ticket}", answer="y").end()
    share.end()
    stored = b"".join(path.read_bytes() for path in friend.home.rglob("*") if path.is_file())
    assert SCRIPT.encode() in stored
    for secret in TOKEN, "MADE UP", key, "of-last-week":
        assert secret.encode() not in stored
