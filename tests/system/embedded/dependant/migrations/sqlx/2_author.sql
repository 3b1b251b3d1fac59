ALTER TABLE notes ADD author TEXT;
