# Jobs for the batch system Slurm: their batch scripts, their submission and their supervisor.
lockstep_embed_scripts(
  script_parts.h lockstep::slurm
  SCRIPTS script/cores.sh script/hydra.sh script/job.sh script/mpirun.sh script/open_mpi.sh script/srun.sh script/steps.sh
  CONSTANTS kCores kHydra kJob kMpirun kOpenMpi kSrun kSteps)

lockstep_library(
  slurm
  SOURCES allocation.cpp
          bad_nodes.cpp
          container_lines.cpp
          sbatch_options.cpp
          script.cpp
          site.cpp
          submission/frozen_code.cpp
          submission/image.cpp
          submission/script_sweep.cpp
          submission/submission.cpp
          submission/times.cpp
          supervisor/batch_shell.cpp
          supervisor/job_order.cpp
          supervisor/job_supervisor.cpp
          supervisor/node_prober.cpp
          sweep.cpp
  LINKS lockstep::launch)
