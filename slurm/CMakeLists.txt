# Floor 2: jobs for the batch system Slurm. Knows core/ only.
lockstep_library(
  slurm
  SOURCES allocation.cpp
          bad_nodes.cpp
          sbatch_options.cpp
          script.cpp
          shell_text.cpp
          site.cpp
          sweep.cpp
          times.cpp
  LINKS lockstep::core
  PRIVATE_LINKS nlohmann_json::nlohmann_json)
