export const directory = process.env.SITE_DATA;
export const options = JSON.parse(process.env.SITE_OPTIONS);
