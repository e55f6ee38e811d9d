lockstep_test(
  weights
  LABELS sanitize threads
  SOURCES weights/safetensors_damage_test.cpp
          weights/safetensors_test.cpp
          ../support/tiny_run.cpp
          weights/weight_file_test.cpp
          weights/weights_models_test.cpp
          weights/weights_test.cpp
          weights/torch_file_test.cpp
  ALONE weights/copied_run_test.cpp weights/fine_tune_weights_test.cpp weights/pretrained_test.cpp weights/weight_names_test.cpp
  ONE_THREAD weights/fine_tune_weights_test.cpp
             weights/safetensors_damage_test.cpp
             weights/safetensors_test.cpp
             weights/torch_file_test.cpp
             weights/weight_file_test.cpp
             weights/weight_names_test.cpp
             weights/weights_models_test.cpp
  LINKS lockstep::trainer ZLIB::ZLIB)
lockstep_test(
  resnet20
  SOURCES weights/resnet20_test.cpp
  LINKS lockstep::trainer LibLZMA::LibLZMA)
# Whole runs on ranks as threads with the reference backend: no OpenMP, so the sanitizers see everything.
lockstep_test(
  training
  LABELS sanitize threads
  SOURCES auto_test.cpp
          batch_plan_test.cpp
          culprits_test.cpp
          later_gpt_test.cpp
          recompute_test.cpp
          checkpoint/resume_test.cpp
          checkpoint/saving_test.cpp
          signals_test.cpp
          step_engine_test.cpp
          step_rules_test.cpp
          target_test.cpp
          ../support/tiny_run.cpp
          training_test.cpp
  ALONE reproducible_test.cpp time_limit_test.cpp
  LINKS lockstep::trainer)
lockstep_test(
  evaluation
  LABELS sanitize threads
  SOURCES metric/climate_test.cpp metric/metric_fit_test.cpp metric/output_places_test.cpp metric/predictions_test.cpp ../support/tiny_run.cpp metric/test_time_augmentation_test.cpp
  LINKS lockstep::trainer)
lockstep_test(
  sharded_training
  LABELS sanitize threads
  SOURCES optim/shard_test.cpp ../support/tiny_run.cpp
  ALONE optim/parameter_rates_test.cpp
  LINKS lockstep::trainer)
lockstep_test(
  synchronisation
  LABELS sanitize threads
  SOURCES sync/adasum_test.cpp
          sync/delayed_test.cpp
          sync/easgd_test.cpp
          sync/gossip_test.cpp
          sync/local_sgd_test.cpp
          sync/rule_bench.cpp
          sync/slowmo_test.cpp
          sync/straggler_test.cpp
          sync/sync_conformance_test.cpp
          ../support/tiny_run.cpp
          sync/no_sync_steps_test.cpp
  ALONE sync/bounded_staleness_test.cpp sync/diloco_test.cpp sync/hybrid_test.cpp sync/rule_runs.cpp
  LINKS lockstep::trainer nlohmann_json::nlohmann_json)
lockstep_test(
  compressed_training
  LABELS sanitize threads
  SOURCES compression_start_test.cpp compression_test.cpp ../support/tiny_run.cpp
  ALONE checkpoint/elastic_resume_test.cpp
  LINKS lockstep::trainer nlohmann_json::nlohmann_json)
lockstep_test(
  all_pairs
  SOURCES all_pairs_test.cpp ../support/tiny_run.cpp
  LINKS lockstep::trainer)
lockstep_test(
  combinations
  LABELS sanitize threads
  SOURCES checkpoint/changed_resume_test.cpp masked_loss_test.cpp moving_average_test.cpp run_plan_test.cpp ../support/tiny_run.cpp
  LINKS lockstep::trainer)
target_compile_definitions(test_combinations PRIVATE LOCKSTEP_TEST_CPU=$<BOOL:${dnnl_FOUND}>)
lockstep_test(
  optimizers
  LABELS sanitize threads
  SOURCES optim/muon_test.cpp optim/onebit_adam_test.cpp optim/optimizer_conformance_test.cpp optim/step_decisions_test.cpp
  ALONE optim/optimizer_test.cpp
  LINKS lockstep::trainer)
lockstep_test(
  bookkeeping
  LABELS sanitize threads
  SOURCES checkpoint/checkpoint_test.cpp
          report/exchange_cost_test.cpp
          report/stragglers_test.cpp
          report/line_file_test.cpp
          metric/metric_test.cpp
          report/plan_text_test.cpp
          optim/rate_test.cpp
          recipes_test.cpp
          report/resumed_log_test.cpp
          report/run_log_test.cpp
          settings_page_test.cpp
          checkpoint/state_file_test.cpp
          report/trace_test.cpp
          ../support/tiny_run.cpp
  ALONE checkpoint/periodic_checkpoint_test.cpp checkpoint/manifest_test.cpp report/outcome_file_test.cpp checkpoint/run_lock_test.cpp report/run_figures_test.cpp
  ONE_THREAD report/line_file_test.cpp metric/metric_test.cpp optim/rate_test.cpp recipes_test.cpp report/resumed_log_test.cpp report/outcome_file_test.cpp
             report/run_log_test.cpp settings_page_test.cpp checkpoint/state_file_test.cpp
  LINKS lockstep::trainer nlohmann_json::nlohmann_json)
# What people and other programs see of a run.
lockstep_test(
  seeing
  LABELS sanitize threads
  SOURCES metric/confusion_test.cpp metric/examples_test.cpp report/progress_line_test.cpp report/noise_scale_test.cpp report/sinks_test.cpp ../support/tiny_run.cpp
          metric/large_sum_test.cpp
  LINKS lockstep::trainer nlohmann_json::nlohmann_json ZLIB::ZLIB)
lockstep_test(
  forecast
  SOURCES ../tools/forecast/forecast_page_test.cpp ../support/tiny_run.cpp
  ALONE ../tools/forecast/forecast_test.cpp
  LINKS lockstep::trainer lockstep_hdf5)
target_compile_definitions(test_forecast PRIVATE LOCKSTEP_SOURCE="${PROJECT_SOURCE_DIR}")
lockstep_test(
  schema
  SOURCES schema_laws_test.cpp
  LINKS lockstep::trainer)
target_compile_definitions(test_bookkeeping PRIVATE LOCKSTEP_SOURCE="${PROJECT_SOURCE_DIR}")
if(LOCKSTEP_CUDA)
  add_subdirectory(cuda)
endif()
lockstep_test(
  data_forms
  SOURCES data_forms_test.cpp stage_in_test.cpp ../support/tiny_run.cpp metric/evaluation_files_test.cpp
  LINKS lockstep::trainer lockstep_hdf5)
lockstep_test(
  layers
  SOURCES layers_start_test.cpp layers_test.cpp ../support/tiny_run.cpp
  LINKS lockstep::trainer lockstep_hdf5)
