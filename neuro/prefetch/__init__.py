"""What is fetched before anybody asks: the shell around neuro.prefetch.predictors."""
