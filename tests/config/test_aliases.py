"""Deprecated keys, values, flags and variables keep working, and warn once."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from neuro.config import EXTRA_FLAGS, LoadedConfig, load_config, renamed_settings
from neuro.config.flags_and_env_vars import RENAMED_FLAGS, variable_for_flag
from neuro.config.renamed_settings import ALIASES
from neuro.config.revision import Revision, find_referenced_files
from neuro.errors import ConfigError

# Each `<old|new>` has the deprecated and the current spelling.
OWN_SETTINGS = """
[edge]
<also|extra_binds> = "127.0.0.1:81"
[dns]
<answers_per_s|responses_per_s> = 9
[prediction]
<pace|time_scale> = 3
[cluster]
<enrolled|managed_ca> = true
shared_config = true
<first_config|initial_config> = "empty"
tls_ca_file = "empty"
tls_certificate_file = "empty"
tls_key_file = "empty"
"""
SHARED_SETTINGS = """
[cache]
profile = "<careful|strict>"
[policy]
<origin_work|origin_cost> = "<precious|high>"
<lifetimes|adaptive_ttl> = false
<own_requests_max|prefetch_requests_max> = 5
<own_bytes_max|prefetch_bytes_max> = "1MiB"
<practice|online_learning> = false
[[site]]
hosts = ["a.test"]
origins = ["http://127.0.0.1:9"]
[site.key]
<harmless_headers|ignored_headers> = ["X-App"]
<harmless_cookies|ignored_cookies> = ["theme"]
[site.cache]
profile = "<careful|strict>"
set_cookie = "<refuse|no-store>"
[site.limits]
<counts|applies_to> = "misses"
[[site.client]]
<agents|user_agents> = ["a"]
action = "<refuse|deny>"
<counts|applies_to> = "misses"
[[site.client]]
<agents|user_agents> = ["b"]
action = "<slow|throttle>"
rate = "1/s"
[site.<line|overload>]
mode = "<watch|dry-run>"
<first|priority_paths> = ["/checkout*"]
<members|session_cookies> = ["session"]
"""
SITE = '[[site]]\nhosts = ["{}.test"]\norigins = ["http://127.0.0.1:9"]\n'
SITE_FLAGS = {"--tls-cert": "cert", "--tls-key": "key"}


@pytest.fixture(autouse=True)
def _directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("empty", "ca", "cert", "key"):
        Path(name).touch(0o600)


def spell(template: str, *, old: bool) -> str:
    return re.sub(r"<(.+?)\|(.+?)>", r"\1" if old else r"\2", template)


def load(
    text: str = "", flags: dict[str, str] | None = None, environ: dict[str, str] | None = None
) -> LoadedConfig:
    Path("neurocache.toml").write_text(text, encoding="utf-8")
    return load_config({"--data": "data", **(flags or {})}, environ or {})


def test_every_old_name_gives_the_same_settings_as_its_new_name() -> None:
    template = OWN_SETTINGS + SHARED_SETTINGS
    old = load(spell(template, old=True), {"--policy-origin-cost": "spare"})
    new = load(spell(template, old=False), {"--policy-origin-cost": "low"})
    assert old.config == new.config
    assert new.warnings == ()
    assert len(old.warnings) == len(ALIASES), "each alias is used above, and warns once"


def test_stored_revision_with_old_names_gives_the_same_settings(tmp_path: Path) -> None:
    removed = '<adviser_file|weights_file> = "empty"\n[[site]]'
    template = SHARED_SETTINGS.replace("[[site]]", removed, 1)
    node, texts = load(), [spell(template, old=old) for old in (True, False)]
    old, new = (
        node.with_shared(Revision(text, {"empty": b""}).to_shared_text(tmp_path, "revision 4"))
        for text in texts
    )
    assert old.config == new.config
    assert find_referenced_files(texts[0]) == find_referenced_files(texts[1]) == {"empty": False}
    assert old.warnings[0].startswith("revision 4:3: ")


def test_warning_names_both_spellings_and_the_first_of_many_sites() -> None:
    loaded = load("".join(SITE.format(name) + "line.mode = 'off'\n" for name in "abc"))
    assert [site.overload.mode for site in loaded.config.sites] == ["off"] * 3
    assert loaded.warnings == ("neurocache.toml:4: `site.line` is deprecated; use `site.overload`",)


def test_rules_without_a_site_accept_an_old_table_name() -> None:
    loaded = load("[site.line]\nfirst = ['/pay']\n", {"--origin": "http://127.0.0.1:9"})
    assert loaded.config.sites[0].overload.priority_paths == ("/pay",)


def test_old_flags_and_variables_keep_their_names() -> None:
    assert set(RENAMED_FLAGS) >= {
        *("--edge-also", "--dns-answers-per-s", "--enrolled"),
        *("--first-config", "--prediction-pace", "--policy-origin-work", "--policy-lifetimes"),
        *("--policy-own-requests-max", "--policy-own-bytes-max", "--policy-practice"),
    }
    assert ("--enrolled", True) in {(extra.flag, extra.is_switch) for extra in EXTRA_FLAGS}
    loaded = load("", {"--prediction-pace": "4"}, {"NEUROCACHE_POLICY_PRACTICE": "no"})
    assert (loaded.config.prediction.time_scale, loaded.config.policy.online_learning) == (4, False)
    assert "use `NEUROCACHE_POLICY_ONLINE_LEARNING`" in loaded.warnings[0]
    assert "`--prediction-pace` is deprecated; use `--prediction-time-scale`" in loaded.warnings[1]


def test_old_flag_overrides_new_key() -> None:
    loaded = load("prediction.time_scale = 2", {"--prediction-pace": "4"})
    assert loaded.config.prediction.time_scale == 4


@pytest.mark.parametrize(
    ("text", "flags"),
    [
        ("prediction = { pace = 2, time_scale = 2 }", {}),
        (SITE.format("a") + "line.mode = 'off'\noverload.mode = 'off'", {}),
        ("", {"--prediction-pace": "2", "--prediction-time-scale": "2"}),
        ("", {"--tls-ca": "ca", "--cluster-tls-ca": "ca", **SITE_FLAGS}),
    ],
)
def test_old_and_new_name_together_are_an_error(text: str, flags: dict[str, str]) -> None:
    with pytest.raises(ConfigError) as caught:
        load(text, flags)
    assert "and its replacement" in caught.value.faults[0]


def test_removed_value_in_a_revision_warns_once_but_a_typo_is_an_error(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(renamed_settings, "REMOVED_VALUES", {("site.balance.method", "random")})
    text = "".join(SITE.format(name) + "balance.method = 'random'\n" for name in ("x", "y"))
    loaded = load().with_shared(Revision(text).to_shared_text(tmp_path, "revision 2"))
    assert [site.balance.method for site in loaded.config.sites] == ["round-robin"] * 2
    (warning,) = loaded.warnings
    assert warning.startswith("revision 2:4: site.balance.method: the value `random` was removed")
    with pytest.raises(ConfigError):
        load(text.replace("random", "rnadom"))


def test_tls_flags_warn_where_they_used_to_override_the_cluster_certificate(tmp_path: Path) -> None:
    text = "[cluster]\ntls_ca_file = 'ca'\ntls_certificate_file = 'ca'\ntls_key_file = 'key'"
    loaded = load(text, SITE_FLAGS)
    assert loaded.config.https.certificates == (tmp_path / "cert", tmp_path / "key")
    assert loaded.config.cluster.tls_certificate_file == tmp_path / "ca"
    assert sum("no longer overrides" in each for each in loaded.warnings) == 1


def test_tls_cert_and_key_alone_set_the_site_certificate(tmp_path: Path) -> None:
    environ = {variable_for_flag(flag): text for flag, text in SITE_FLAGS.items()}
    for loaded in (load("", SITE_FLAGS), load("", {}, environ)):
        assert loaded.config.https.certificates == (tmp_path / "cert", tmp_path / "key")
        assert (loaded.config.cluster.tls_certificate_file, loaded.warnings) == (None, ())


@pytest.mark.parametrize(
    ("text", "flags"), [("", {"--tls-ca": "ca"}), ("cluster.tls_ca_file = 'ca'", {})]
)
def test_tls_flags_with_a_ca_keep_their_cluster_meaning(
    text: str, flags: dict[str, str], tmp_path: Path
) -> None:
    loaded = load(text, flags | SITE_FLAGS)
    assert loaded.config.cluster.tls_certificate_file == tmp_path / "cert"
    assert loaded.config.https.certificates == "auto"
    assert any("`--cluster-tls-cert`. It is not served" in each for each in loaded.warnings)


@pytest.mark.parametrize(
    ("flags", "error"),
    [({"--tls-cert": "cert"}, "set both"), ({"--tls": "off", **SITE_FLAGS}, "conflicts with")],
)
def test_incomplete_or_conflicting_site_certificate_is_an_error(
    flags: dict[str, str], error: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        load("", flags)
    assert error in caught.value.faults[0]
