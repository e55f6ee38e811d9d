// Chooses the launcher from the linked MPI library and the site's Slurm, and writes its command line. `-n`,
// `lockstep check`, scaling studies and batch scripts all start their ranks with that command line.
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

namespace lockstep::launch {

struct JobLauncher {
  enum class Kind : std::uint8_t { srun, open_mpi, hydra };
  Kind kind = Kind::srun;
  std::string mpi = "pmix";  ///< for srun --mpi
  bool mpi_is_set = false;   ///< by the user; otherwise SLURM_MPI_TYPE in the job overrides `mpi`
  std::string mpirun = "mpirun";
};

struct MpiSite {
  std::string library;                                 ///< "Open MPI 4.1.4"
  std::string library_file = {};                       ///< empty: unknown
  bool links_pmix = false;                             ///< MPICH can be built for PMIx instead of PMI
  bool has_intel_pmi = false;                          ///< I_MPI_PMI_LIBRARY is set
  std::string default_type = {};                       ///< SLURM_MPI_TYPE
  std::optional<std::vector<std::string>> types = {};  ///< of srun --mpi=list; none without Slurm
};

/// The output of `srun --mpi=list`, split at white space; none if Slurm is not installed.
[[nodiscard]] std::optional<std::vector<std::string>> srun_mpi_types();

/// Inspects this process and runs `srun --mpi=list`. `library` is comm::mpi_library().
[[nodiscard]] MpiSite inspect_mpi_site(const std::string& library);

/// The mpirun of the MPI library in this process. Does not ask Slurm.
[[nodiscard]] JobLauncher own_mpirun(const std::string& library);

/// `launcher` and `mpi` are the settings of those names; either may be "auto".
[[nodiscard]] JobLauncher choose_launcher(const MpiSite& site, const std::string& launcher,
                                          const std::string& mpi);

/// Where the ranks run. The fields are text, so that a batch script can pass its variables. An empty field is
/// left to the launcher.
struct RankLayout {
  std::string ranks = {};
  std::string nodes = {};  ///< only for srun; mpirun fills each node with `ranks_per_node` ranks
  std::string ranks_per_node = {};
  std::string cpus_per_rank = {};  ///< Open MPI binds each rank to that many cores, and otherwise not at all
};

/// Returns the launcher and its options, up to the program. An empty `launcher.mpi` omits srun's --mpi.
[[nodiscard]] std::vector<std::string> launcher_words(const JobLauncher& launcher, const RankLayout& layout);

/// Open MPI's mpirun puts its own prefix first in these variables, which could select another Python. Each
/// rank must get the user's values back.
inline constexpr std::array kSearchPathVariables{"PATH", "LD_LIBRARY_PATH"};

}  // namespace lockstep::launch
