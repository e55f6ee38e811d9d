# The manual as a website, in build/site: `.ci/run site`, or `mkdocs serve` with the tools of packaging/site/requirements.txt.
site_name: Lockstep
site_description: Data-parallel training of neural networks over MPI
site_dir: build/site
use_directory_urls: false # so that the pages also open without a web server; the search needs one
hooks: [packaging/site/hook.py]

theme:
  name: material
  custom_dir: packaging/site/theme
  font: false # the site loads nothing from other hosts
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight]
extra_css: [theme.css]

extra:
  # The hook writes a page at the old address of each merged page, which leads to its new place.
  redirects:
    guides/checking-model-files.md: guides/pytorch.md#checking-a-model-file
    guides/checking-scripts.md: guides/resuming-scripts.md#checking-the-resume
    guides/choosing.md: guides/less-traffic.md#choosing-a-setting
    guides/experiments.md: guides/scripts.md#frozen-code
    guides/fast-starts.md: guides/performance.md#start-up-time
    guides/nan.md: guides/troubleshooting.md#nan-and-inf
    guides/own-compressor.md: guides/communication.md#your-own-compressor
    guides/recipe.md: guides/pytorch.md#keeping-your-recipe
    guides/resources.md: guides/troubleshooting.md#out-of-memory-or-disk-space
    guides/scientific-data.md: guides/importing-data.md#scientific-fields
    guides/tutorial-built-in.md: guides/built-in-models.md
    guides/weights.md: guides/built-in-models.md#fine-tuning

plugins:
  - search:
      separator: '[\s\-.,:=/()\[\]"`]+' # so that "deadline_s" finds run.deadline_s

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: { permalink: true, toc_depth: 3 }

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Overview: README.md
  - Run a script:
      - guides/tutorial-script.md
      - guides/scripts.md
      - guides/resuming-scripts.md
      - guides/less-traffic.md
      - guides/launchers.md
      - guides/own-loop.md
  - Train a model:
      - guides/tutorial-net.md
      - guides/pytorch.md
      - guides/built-in-models.md
      - guides/importing-data.md
      - guides/training.md
  - Installation and clusters:
      - guides/install.md
      - guides/clusters.md
      - guides/hosts.md
      - guides/host-data.md
      - guides/containers.md
      - guides/failures.md
      - guides/troubleshooting.md
  - Performance:
      - guides/machines.md
      - guides/performance.md
      - guides/scaling.md
      - guides/communication.md
  - Reference:
      - reference/glossary.md
      - reference/settings.md
      - reference/python-api.md
      - reference/python.md
      - reference/patches.md
      - reference/checkpoint-rules.md
      - reference/net-file.md
      - reference/lightning.md
      - reference/models.md
      - reference/data-format.md
      - reference/importers.md
      - reference/weight-files.md
      - reference/run-files.md
      - reference/slurm.md
      - reference/unasked.md
      - reference/check.md
      - reference/collectives.md
      - reference/compression.md
      - reference/traffic.md
      - reference/synchronisation.md
      - reference/scaling.md
      - reference/bench-training.md
      - reference/library.md
      - reference/building.md
      - reference/limits.md
      - status.md
  - Benchmarks:
      - benchmarks/training.md
      - benchmarks/communication.md
      - benchmarks/low-bits.md
      - benchmarks/styles.md
      - benchmarks/large-jobs.md
      - benchmarks/simulation.md
      - benchmarks/starts.md
      - benchmarks/gpus.md
  - Development:
      - architecture.md
      - source/CONTRIBUTING.md
      - source/CHANGELOG.md
