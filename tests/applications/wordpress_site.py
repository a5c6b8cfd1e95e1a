"""Installs Debian's WordPress behind Apache with MariaDB."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import httpx

from tests.applications.harness import DEBIAN, LONG_S, PASSWORD, Installation, Site
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    import subprocess


CONFIG = """<?php
define('DB_NAME', 'wordpress'); define('DB_USER', 'any'); define('DB_PASSWORD', '');
define('DB_HOST', '127.0.0.1:{port}'); define('WP_DEFAULT_THEME', 'twentytwentythree');
define('WP_HOME', '{url}'); define('WP_SITEURL', '{url}');
define('DISABLE_WP_CRON', true); define('WP_HTTP_BLOCK_EXTERNAL', true);
define('WP_ACCESSIBLE_HOSTS', '127.0.0.1');
$table_prefix = 'wp_';
{pasted}
require_once ABSPATH . 'wp-settings.php';
"""
INSTALL = f"""<?php
define('WP_INSTALLING', true);
function wp_new_blog_notification() {{}}
require 'wp-load.php';
require 'wp-admin/includes/upgrade.php';
wp_install('First name', 'alice', 'alice@example.org', true, '', '{PASSWORD}');
wp_insert_user(['user_login' => 'bob', 'user_pass' => '{PASSWORD}', 'role' => 'editor']);
wp_insert_post(['post_name' => 'locked', 'post_title' => 'Locked', 'post_status' => 'publish',
    'post_content' => 'for friends', 'post_password' => '{PASSWORD}']);
$wp_rewrite->set_permalink_structure('/%postname%/');
delete_option('rewrite_rules');
echo 'installed';
"""
# The requests that the Proxy Cache Purge plugin sends for a post's URLs and for the whole site.
PLUGIN = """<?php
function send_purge($target, $method) {
    $headers = ['host' => $_SERVER['HTTP_HOST'], 'X-Purge-Method' => $method];
    $request = ['method' => 'PURGE', 'headers' => $headers, 'timeout' => 60];
    wp_remote_request('http://' . VHP_VARNISH_IP . $target, $request);
}
if (!wp_installing()) add_action('save_post', function ($id) {
    foreach ([get_permalink($id), home_url('/'), get_bloginfo('rss2_url')] as $url)
        add_action('shutdown', fn() => send_purge(wp_make_link_relative($url), 'default'));
});
if (!wp_installing()) add_action('update_option_blogname', fn() => send_purge('/.*', 'regex'));
"""


def install(site: Site) -> subprocess.Popen[bytes]:
    """Install WordPress with the recipe's purge setup, and return the database process."""
    site.write("www/wp-content/mu-plugins/purge.php", PLUGIN)
    return install_stock(site, "".join(site.paste("php")))


def install_stock(site: Installation, pasted: str = "") -> subprocess.Popen[bytes]:
    """Install WordPress with more lines in its configuration, and return the database process."""
    port = reserve_port()
    directory = urlsplit(site.url).path
    shutil.copytree(
        DEBIAN / "usr/share/wordpress",
        f"{site.www}{directory}",
        dirs_exist_ok=True,
        ignore=shutil.ignore_patterns(".htaccess"),
    )
    site.write(
        f"www{directory}/wp-config.php", CONFIG.format(port=port, url=site.url, pasted=pasted)
    )
    site.start_apache(
        f"<Location {directory}/>\nFallbackResource {directory}/index.php\n</Location>"
    )
    database = site.start_mariadb("wordpress", port)
    assert call_script(site, "install.php", INSTALL) == "installed"
    return database


def call_script(site: Installation, name: str, code: str) -> str:
    """Run PHP code in Apache, and return its output."""
    path = f"{urlsplit(site.url).path}/{name}"
    site.write(f"www{path}", code)
    return httpx.post(f"http://127.0.0.1:{site.port}{path}", timeout=LONG_S, trust_env=False).text
