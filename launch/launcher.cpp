#include "launch/launcher.h"

#include <dlfcn.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <sstream>
#include <utility>

#include "core/system/command_output.h"

namespace lockstep::launch {
namespace {

bool is_library(const MpiSite& site, const char* name) {
  return site.library.find(name) != std::string::npos;
}

/// The plugins through which the library can start, best first, as in Slurm's MPI guide.
std::vector<std::string> supported_types(const MpiSite& site) {
  if (is_library(site, "CRAY")) return {"cray_shasta", "pmi2"};
  return {is_library(site, "Open MPI") || site.links_pmix ? "pmix" : "pmi2"};
}

/// The launcher in the library's own prefix. Debian installs several MPIs there, with a suffix each.
std::string mpirun_path(const MpiSite& site) {
  namespace fs = std::filesystem;
  const char* const specific = is_library(site, "Open MPI") ? "mpirun.openmpi" : "mpiexec.hydra";
  std::error_code unknown;
  for (fs::path prefix = fs::canonical(site.library_file, unknown).parent_path(); prefix.has_relative_path();
       prefix = prefix.parent_path()) {
    for (const char* name : {specific, "mpirun"})
      if (fs::exists(prefix / "bin" / name, unknown)) return prefix / "bin" / name;
  }
  return "mpirun";
}

JobLauncher mpirun_of(const MpiSite& site) {
  return {.kind = is_library(site, "Open MPI") ? JobLauncher::Kind::open_mpi : JobLauncher::Kind::hydra,
          .mpirun = mpirun_path(site)};
}

std::string loaded_library_file() {
  Dl_info symbol{};
  return dladdr(dlsym(RTLD_DEFAULT, "PMPI_Init"), &symbol) != 0 ? symbol.dli_fname : "";
}

std::vector<std::string> srun_words(const JobLauncher& launcher, const RankLayout& layout) {
  std::vector<std::string> words{"srun"};
  for (const auto& [option, value] : {std::pair{"--mpi=", launcher.mpi},
                                      {"--ntasks=", layout.ranks},
                                      {"--nodes=", layout.nodes},
                                      {"--ntasks-per-node=", layout.ranks_per_node},
                                      {"--cpus-per-task=", layout.cpus_per_rank}})
    if (!value.empty()) words.push_back(option + value);
  return words;
}

}  // namespace

JobLauncher own_mpirun(const std::string& library) { return mpirun_of({library, loaded_library_file()}); }

std::optional<std::vector<std::string>> srun_mpi_types() {
  constexpr double kPatience_s = 10;
  std::optional<CommandOutput> answer = command_output({"srun", "--mpi=list"}, kPatience_s);
  if (!answer || answer->exit_code != 0) return std::nullopt;
  std::ranges::replace(answer->text, ',', ' ');  // "pmix_v3,pmix_v4"
  std::istringstream text(answer->text);
  std::vector<std::string> types;
  for (std::string type; text >> type;) types.push_back(type);
  return types;
}

MpiSite inspect_mpi_site(const std::string& library) {
  const char* const type = std::getenv("SLURM_MPI_TYPE");
  return {.library = library,
          .library_file = loaded_library_file(),
          .links_pmix = dlsym(RTLD_DEFAULT, "PMIx_Init") != nullptr,
          .has_intel_pmi = std::getenv("I_MPI_PMI_LIBRARY") != nullptr,
          .default_type = type != nullptr ? type : "",
          .types = srun_mpi_types()};
}

JobLauncher choose_launcher(const MpiSite& site, const std::string& launcher, const std::string& mpi) {
  const std::vector<std::string> supported = supported_types(site);
  const auto offered = std::ranges::find_first_of(supported, site.types ? *site.types : supported);
  const std::string requested = mpi != "auto" ? mpi : site.default_type;
  const bool srun_works = (!requested.empty() || offered != supported.end()) &&
                          (!is_library(site, "Intel") || site.has_intel_pmi || mpi != "auto");
  // Cray MPICH has no mpirun.
  if (launcher == "srun" || (launcher == "auto" && (srun_works || is_library(site, "CRAY")))) {
    const std::string& best = offered != supported.end() ? *offered : supported.front();
    return {.mpi = requested.empty() ? best : requested, .mpi_is_set = mpi != "auto"};
  }
  return mpirun_of(site);
}

std::vector<std::string> launcher_words(const JobLauncher& launcher, const RankLayout& layout) {
  if (launcher.kind == JobLauncher::Kind::srun) return srun_words(launcher, layout);
  std::vector<std::string> words{launcher.mpirun, "-n", layout.ranks};
  const std::string &per_node = layout.ranks_per_node, &cpus = layout.cpus_per_rank;
  if (launcher.kind == JobLauncher::Kind::hydra) {
    if (!per_node.empty()) words.insert(words.end(), {"-ppn", per_node});
    return words;
  }
  // By default, Open MPI would confine a rank, its threads and its data loader workers to one core.
  if (cpus.empty() && std::getenv("OMPI_MCA_hwloc_base_binding_policy") == nullptr)
    words.insert(words.end(), {"--bind-to", "none"});
  const std::string mapping = per_node.empty() ? "slot" : "ppr:" + per_node + ":node";
  if (!cpus.empty() || !per_node.empty())
    words.insert(words.end(), {"--map-by", mapping + (cpus.empty() ? ":OVERSUBSCRIBE" : ":PE=" + cpus)});
  return words;
}

}  // namespace lockstep::launch
