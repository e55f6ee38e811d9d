lockstep_test(
  data_loader
  THREADS loader_epochs_test.cpp loader_test.cpp pinned_files_test.cpp
  SOURCES assemble_test.cpp augment_border_test.cpp augment_reference_test.cpp augment_test.cpp deal_test.cpp sampler_test.cpp
          transform_test.cpp
  LINKS lockstep::data)
