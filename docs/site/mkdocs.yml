# The manual as an offline site. `./corral docs` builds it.
site_name: Corral
docs_dir: ..
site_dir: ../../reports/site
exclude_docs: |
  /site/*
  !/site/static/
hooks: [hooks.py]
use_directory_urls: false
strict: true

validation:
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}

theme:
  name: material
  font: false
  icon: {logo: material/gate}
  favicon: site/static/mark.svg
  features:
    - content.code.copy
    - navigation.indexes
    - navigation.tabs
    - navigation.top
    - search.highlight
    - search.suggest
    - toc.follow
  palette:
    - media: "(prefers-color-scheme)"
      toggle: {icon: material/brightness-auto, name: System theme}
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
      accent: teal
      toggle: {icon: material/brightness-7, name: Light}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal
      accent: teal
      toggle: {icon: material/brightness-4, name: Dark}

plugins: [search, offline]
markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: {permalink: true, toc_depth: 3}

extra_css: [site/static/site.css]
extra:
  generator: false
  polyfills: [site/static/iframe-worker.js]
