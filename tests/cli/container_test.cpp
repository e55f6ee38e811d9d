// Commands in a container, with stand-ins for the runtime, the image and the wheel. tests/containers has the
// real ones.
#include <filesystem>

#include "tests/cli/program_test.h"
#include "tests/support/paths.h"

namespace lockstep::cli::container_test {
namespace {

namespace fs = std::filesystem;

/// An image is a directory whose bin is the whole PATH, and whose `mounted` appears as /.lockstep.
constexpr auto kApptainer = R"sh(shift
while [[ $1 == -* ]]; do echo "$1" >>"${0%/*}/../options"; shift; done
[ -d "$1/bin" ] || { echo "FATAL: image format not recognized"; exit 255; }
image=$1
shift
cd / && PATH=$image/bin exec "${@/#\/.lockstep\//$image/mounted/}")sh";

constexpr auto kLockstep = R"sh([ "$1" != --version ] || {
  echo "  MPI       ${LIBRARY:-Open MPI} (${LOCKSTEP_LIBMPI/#*\/mounted//.lockstep}, set)"; exit; }
echo "$0 in $PWD with $LOCKSTEP_LIBMPI, $OPAL_PREFIX: $*")sh";

constexpr auto kPython = R"sh([[ $2 != *find_spec* ]] || { echo /torch; exit; }
[ -n "$TORCH" ] || { echo "No module named 'torch'"; exit 1; }
printf 'python: 3.12 /usr/bin/python3\ntorch: %s\n' "$TORCH")sh";

class InContainer : public ProgramTest {
 protected:
  InContainer() {
    stand_in("bin/apptainer", kApptainer);
    stand_in("bin/sbatch", "cp \"${@: -1}\" ../job.sh; echo 7");
    stand_in("bin/srun", "echo ${PLUGINS:-pmi2 pmix}");
    stand_in("image/mounted/bin/lockstep", kLockstep);
    stand_in("image/bin/python3", kPython);
    stand_in("image/bin/ldd", R"(printf '\t%s\n' "$LINKED")");
    for (const std::string tool : {"sh", "sed", "head"})
      fs::create_symlink("/bin/" + tool, file("image/bin/" + tool));
    stand_in("project/train.py", "");
    for (const char* name : {"lockstep/liblockstep_loader.so", "libmpi.so.40"}) add_to_wheel(name);
    fs::create_directory(file("wheel/bin"));
    fs::copy_file(build_path("lockstep"), file("wheel/bin/lockstep"));
  }
  void stand_in(const std::string& name, const std::string& text) const {
    fs::create_directories(fs::path(file(name)).parent_path());
    write_text(file(name), "#!/bin/bash\n" + text + "\n");
    fs::permissions(file(name), fs::perms::owner_all);
  }
  void add_to_wheel(const std::string& library) const {
    for (const std::string prefix : {"wheel/lib/", "image/mounted/lib/"}) stand_in(prefix + library, "");
  }
  /// $W is the wheel's executable.
  [[nodiscard]] Ran attempt(const std::string& command) const {
    return shell("unset SLURM_JOB_ID LOCKSTEP_LIBMPI OPAL_PREFIX; cd " + file("project") +
                 "; export XDG_STATE_HOME=$PWD TORCH=2.10.0 PATH=" + file("bin") +
                 ":$PATH; W=" + file("wheel/bin/lockstep") + "; " + command);
  }
  [[nodiscard]] Ran submit(const std::string& variables, const std::string& options = "") const {
    return attempt(variables + " $W slurm --apptainer ../image --submit " + options + " -- train.py");
  }
};

TEST_F(InContainer, commands_run_with_the_mounted_wheel_and_its_mpi) {
  const std::string mounted = file("image/mounted");
  const std::string expected = mounted + "/bin/lockstep in " + file("project") + " with " + mounted +
                               "/lib/libmpi.so.40, " + mounted + ": ";
  const std::string image = file("image");
  EXPECT_EQ(
      attempt("OPAL_PREFIX=/opt/hpcx $W run -n 4 --apptainer " + image + " train.py --apptainer x").output,
      expected + "run -n 4 train.py --apptainer x\n");
  EXPECT_PRED2(holds, text_of(file("options")), "--bind=" + file("wheel") + ":/.lockstep\n");
  EXPECT_EQ(attempt("$W check --apptainer=" + image + " --mounts /usr -- train.py").output,
            expected + "check -- train.py\n");
  EXPECT_EQ(attempt("$W doctor --container-command 'apptainer exec -B{mount} " + image + "' -n 2").output,
            expected + "doctor -n 2\n");
  expect_refused(attempt("$W run --mounts /usr train.py"), 2, {"needs a container"});
  expect_refused(attempt("$W run --container-command missing train.py"), 2, {"cannot run 'missing'"});
}

TEST_F(InContainer, the_session_directory_of_slurms_pmix_is_mounted) {
  write_text(file("slurm.conf"), "#TmpFS=/etc\ninclude site.conf\n");
  write_text(file("site.conf"), "tmpfs=/usr/%n # on each node\n");
  const Ran ran = attempt("PMIX_NAMESPACE=slurm.pmix.7.0 SLURMD_NODENAME=share SLURM_CONF=../slurm.conf " +
                          ("$W run --apptainer " + file("image")) + " train.py");
  EXPECT_EQ(ran.code, 0) << ran.output;
  EXPECT_PRED2(holds, text_of(file("options")), "--bind=/usr/share:/usr/share\n");
  EXPECT_FALSE(holds(text_of(file("options")), "/etc"));
}

TEST_F(InContainer, the_library_follows_pytorch_and_then_the_launcher) {
  add_to_wheel("libmpi.so.12");
  const std::string command = " $W run --apptainer " + file("image") + " train.py";
  EXPECT_PRED2(holds, attempt("PMI_RANK=0" + command).output, "mounted/lib/libmpi.so.12, :");
  EXPECT_PRED2(holds, attempt("PMIX_RANK=0" + command).output, "mounted/lib/libmpi.so.40, ");
  const std::string linked =
      "LINKED='libmpi.so.40 => /opt/hpcx/lib/libmpi.so.40 (0x7f)' OPAL_PREFIX=/opt/hpcx";
  EXPECT_PRED2(holds, attempt(linked + command).output, "with /opt/hpcx/lib/libmpi.so.40, /opt/hpcx:");
}

TEST_F(InContainer, a_job_gets_the_plugin_for_the_library_of_its_ranks) {
  const auto launcher = [&](const std::string& variables) {
    const Ran ran = submit(variables);
    EXPECT_EQ(ran.code, 0) << ran.output;
    EXPECT_PRED2(holds, ran.output,
                 "note: the container runs PyTorch 2.10.0 of /usr/bin/python3, this Lockstep");
    return after(text_of(file("job.sh")), "# ---- The launcher.\n");
  };
  EXPECT_EQ(launcher("SLURM_MPI_TYPE=cray_shasta"), "mpi=pmix");
  EXPECT_EQ(launcher("LIBRARY=MPICH LINKED='libmpich.so.12 => /lib/libmpich.so.12 (0x7f)'"), "mpi=pmi2");
  EXPECT_PRED2(holds, launcher("PLUGINS=pmi2"), "mpirun=");
  expect_refused(submit("", "--mpi pmi2"), 2, {"pip install mpich"});
  add_to_wheel("libmpi.so.12");
  EXPECT_EQ(launcher("PLUGINS=pmi2"), "mpi=pmi2");
}

TEST_F(InContainer, an_image_that_does_not_fit_is_rejected_at_submission) {
  expect_refused(submit("TORCH="), 2, {"cannot import PyTorch in the image: No module named 'torch'"});
  expect_refused(submit("TORCH=2.0.1"), 2, {"PyTorch 2.0.1"});
  expect_refused(attempt("$W slurm --apptainer train.py --submit -- train.py"), 2,
                 {"image format not recognized"});
  expect_refused(attempt("$W slurm --container-command 'env -i' --submit -- train.py"), 2,
                 {"must inherit the environment"});
  stand_in("image/mounted/bin/lockstep", "echo \"version GLIBC_2.28 not found\"; exit 1");
  expect_refused(submit(""), 2, {"Lockstep does not start in the image: version GLIBC_2.28 not found"});
  fs::remove(file("wheel/lib/lockstep/liblockstep_loader.so"));
  stand_in("bin/apptainer", R"(while [ "$1" != sh ]; do shift; done; exec "${@:1:6}" /missing "${@:8}")");
  expect_refused(submit(""), 2, {"source build", "binary wheel"});
  expect_refused(attempt("$W run --apptainer a.sif train.py"), 2, {"does not run in it", "binary wheel"});
  EXPECT_FALSE(fs::exists(file("job.sh")));
  EXPECT_EQ(submit("", "--force").code, 0);
}

TEST_F(InContainer, an_image_with_lockstep_runs_its_own) {
  stand_in("image/bin/lockstep", kLockstep);
  EXPECT_EQ(attempt("$W run --apptainer " + file("image") + " train.py").output,
            file("image/bin/lockstep") + " in " + file("project") + " with , : run train.py\n");
  EXPECT_PRED2(holds, submit("").output, "its own Lockstep");
}

TEST_F(InContainer, pyxis_gets_the_wheel_as_a_mount) {
  const Ran ran = attempt("$W slurm --pyxis team/image -- train.py");
  for (const std::string& text :
       {"mounts+=," + file("wheel") + ":/.lockstep\n", std::string("/.lockstep/bin/lockstep python3)"),
        std::string("was not checked")})
    EXPECT_PRED2(holds, ran.output, text);
}

}  // namespace
}  // namespace lockstep::cli::container_test
