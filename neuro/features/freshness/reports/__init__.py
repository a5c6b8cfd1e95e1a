"""What the admin API shows about page views and checks."""
