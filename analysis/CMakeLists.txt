# The commands that inspect or measure a job: benchmarks, reports, scaling studies, forecasts, checks and the doctor.
lockstep_library(
  analysis
  SOURCES bench/bench_averaging.cpp
          bench/bench_codecs.cpp
          bench/bench_compress.cpp
          bench/bench_families.cpp
          bench/bench_network.cpp
          bench/bench_rig.cpp
          bench/bench_step.cpp
          bench/bench_step_report.cpp
          bench/bench_tables.cpp
          check/comparison.cpp
          check/report.cpp
          check/trial.cpp
          check/verdict.cpp
          doctor/allreduce.cpp
          doctor/disks.cpp
          doctor/gpus.cpp
          doctor/input.cpp
          doctor/interfaces.cpp
          doctor/job_checks.cpp
          doctor/links.cpp
          doctor/process.cpp
          doctor/registry.cpp
          doctor/report.cpp
          doctor/resources.cpp
          doctor/slurm_settings.cpp
          doctor/speed.cpp
          doctor/step.cpp
          doctor/time_left.cpp
          forecast/calibration.cpp
          forecast/exchange_times.cpp
          forecast/fit.cpp
          forecast/fit_text.cpp
          forecast/forecast.cpp
          forecast/load.cpp
          forecast/measurements.cpp
          forecast/report.cpp
          forecast/routes.cpp
          forecast/samples.cpp
          forecast/script_load.cpp
          forecast/step_model.cpp
          report/bar_chart.cpp
          report/chart.cpp
          report/comparison.cpp
          report/diagnosis_page.cpp
          report/diagnosis_text.cpp
          report/escape.cpp
          report/evaluation_boxes.cpp
          report/evaluation_page.cpp
          report/evaluation_record.cpp
          report/page.cpp
          report/ranking.cpp
          report/run_record.cpp
          report/runs_page.cpp
          report/runs_text.cpp
          report/statistics.cpp
          report/stored_run.cpp
          report/watch/figures.cpp
          report/watch/job_runs.cpp
          report/watch/run_view.cpp
          report/watch/screen.cpp
          report/watch/sweep_view.cpp
          report/watch/terminal.cpp
          scaling/analysis.cpp
          scaling/bottleneck.cpp
          scaling/caveats.cpp
          scaling/choice.cpp
          scaling/choice_text.cpp
          scaling/findings.cpp
          scaling/forecast_text.cpp
          scaling/launch/calibration.cpp
          scaling/launch/folder.cpp
          scaling/launch/forecast.cpp
          scaling/launch/jobs.cpp
          scaling/launch/launch.cpp
          scaling/launch/rounds.cpp
          scaling/launch/script_launch.cpp
          scaling/launch/target.cpp
          scaling/machine.cpp
          scaling/panels.cpp
          scaling/plan.cpp
          scaling/recommendation.cpp
          scaling/run_times.cpp
          scaling/script_study.cpp
          scaling/study.cpp
          scaling/study_csv.cpp
          scaling/study_figures.cpp
          scaling/study_file.cpp
          scaling/study_page.cpp
          scaling/study_report.cpp
          scaling/tables.cpp
          scaling/traces.cpp
          scaling/traffic.cpp
  LINKS lockstep::slurm lockstep::trainer
  PRIVATE_LINKS lockstep_hdf5)

# Preloaded into the user's code under `lockstep check`. It must not load a C++ library before Python loads its own.
add_library(lockstep_redirect MODULE check/redirect/directories.cpp check/redirect/files.cpp check/redirect/overlay.cpp
  check/redirect/programs.cpp check/redirect/sockets.cpp check/redirect/start.cpp)
target_link_libraries(lockstep_redirect PRIVATE lockstep_compile ${CMAKE_DL_LIBS})
target_compile_options(lockstep_redirect PRIVATE -fno-exceptions -fno-sanitize=all -O2) # dlopen() in programs.cpp needs -O2
target_compile_definitions(lockstep_redirect PRIVATE __NO_INLINE__) # before 2.33, glibc defines stat() in its header
# With _FORTIFY_SOURCE, glibc defines open() in its header. Only -U overrides Ubuntu's compiler, and only -Wp,-U overrides Fedora's flags.
target_compile_options(lockstep_redirect PRIVATE -U_FORTIFY_SOURCE -Wp,-U_FORTIFY_SOURCE)
target_link_options(lockstep_redirect PRIVATE -fno-sanitize=all LINKER:--as-needed)
set_target_properties(lockstep_redirect PROPERTIES CXX_VISIBILITY_PRESET hidden UNITY_BUILD OFF LIBRARY_OUTPUT_DIRECTORY "${PROJECT_BINARY_DIR}/lib")
