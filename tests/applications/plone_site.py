"""Plone with Classic UI, its default settings, 30 more pages and the user alice.

`plone_site.py PORT PASSWORD SETTINGS` creates the database, and then serves it. SETTINGS is
`default`, or `sitemap` to enable the sitemap as in the site settings.
"""

import sys
from importlib import import_module
from pathlib import Path
from typing import Any

PORT, PASSWORD, SETTINGS = sys.argv[1:]
PAGE_COUNT = 30
CONFIG = """
instancehome {folder}
<zodb_db main>
  <filestorage>
    path {folder}/var/Data.fs
    blob-dir {folder}/var/blobs
  </filestorage>
  mount-point /
</zodb_db>
"""


def install() -> None:
    root = import_module("Testing.makerequest").makerequest(import_module("Zope2").app())
    import_module("zope.globalrequest").setRequest(root.REQUEST)
    root.acl_users.userFolderAddUser("alice", PASSWORD, ["Manager"], [])
    user = root.acl_users.getUser("alice").__of__(root.acl_users)
    import_module("AccessControl.SecurityManagement").newSecurityManager(None, user)
    factory = import_module("Products.CMFPlone.factory")
    portal = factory.addPloneSite(root, "Plone", distribution_name="classic", setup_content=True)
    content = import_module("plone.api").content
    make_text = import_module("plone.app.textfield.value").RichTextValue
    folder = content.create(portal, "Folder", "stories", title="Stories")
    content.transition(folder, "publish")
    for number in range(PAGE_COUNT):
        text = make_text(f"<p>Words of story {number}.</p>", "text/html", "text/x-html-safe")
        page = content.create(folder, "Document", f"story-{number}", f"Story {number}", text=text)
        content.transition(page, "publish")
    content.create(folder, "Document", "secret", title="Secret", description="alice")
    portal.portal_registry["plone.enable_sitemap"] = SETTINGS == "sitemap"
    import_module("transaction").commit()


def respond(environ: dict[str, Any], start_response: Any) -> Any:
    """Serve the site at `/`, like the rewrite rule in Plone's deployment guide."""
    environ["PATH_INFO"] = "/Plone/VirtualHostRoot" + environ["PATH_INFO"]
    return application(environ, start_response)


Path("var").mkdir()
Path("zope.conf").write_text(CONFIG.format(folder=Path.cwd()))
application = import_module("Zope2.Startup.run").make_wsgi_app({}, "zope.conf")
install()
import_module("waitress").serve(respond, listen=f"127.0.0.1:{PORT}")
